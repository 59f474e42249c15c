#!/bin/sh
# Starts the server, and finds a raft-secret for it if the user's Secret has only a password. Helm cannot
# generate one where it only renders. The arguments are those of holdfast-server; PEER_HOSTS names all pods.
#
# Invariant: a new password does not change the secret, or the next pod that restarts would stay out.
set -eu
file=raft-secret

cli() {
    tls=/etc/holdfast-tls
    [ ! -d $tls ] || set -- --tls --cacert $tls/ca.crt --cert $tls/tls.crt --key $tls/tls.key "$@"
    timeout 5 redis-cli "$@"
}

# Only a ready pod is known to have the cluster's secret.
ask_members() {
    for host in $PEER_HOSTS; do
        timeout 5 wget -q -O /dev/null "http://$host:9121/health/ready" 2>/dev/null || continue
        cli -h "$host" CONFIG GET raft-secret | sed -n 2p | grep . && return
        echo "$host does not tell its raft-secret. Does it have this pod's password?" >&2
    done
    return 1
}

# The founders reach the same value without talking. Their domain separates clusters with one password.
derive() {
    if [ -e raft/identity ]; then
        echo "This member had a raft-secret, and no other pod tells it. Put it back into the Secret." >&2
        return 1
    fi
    printf '%s %s' "${PEER_HOSTS%% *}" "$HOLDFAST_PASSWORD" | sha256sum | cut -d ' ' -f 1
}

if [ -n "${HOLDFAST_RAFT_SECRET:-}${HOLDFAST_RAFT_SECRET_FILE:-}" ]; then
    rm -f $file
else
    : "${HOLDFAST_PASSWORD:?the Secret has an empty password and no raft-secret}"
    # A pod that has not joined yet may have stored a wrong one.
    if [ ! -s $file ] || [ ! -e raft/identity ]; then
        secret=$(ask_members || derive)
        (umask 077 && printf '%s' "$secret" | dd of=$file conv=fsync status=none)
    fi
    HOLDFAST_RAFT_SECRET=$(cat $file)
    export HOLDFAST_RAFT_SECRET
fi
exec holdfast-server "$@"
