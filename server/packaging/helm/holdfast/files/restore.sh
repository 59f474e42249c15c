#!/bin/sh
# Restores a backup into the volume of the first pod, unless the cluster exists already. The other pods
# wait for this one, because a cluster is founded only when all answer.
# The arguments are those of holdfast-server; PEER_HOSTS names all pods.
set -eu

skip() {
    echo "Not restoring: $1."
    exit
}

[ "${POD_NAME##*-}" = 0 ] || skip "the first pod does it"
if [ -e raft/identity ] || [ -e dump.rdb ]; then
    skip "the volume holds data"
fi
# A pod that loses its volume later must take the cluster's data, not the old backup.
for host in $PEER_HOSTS; do
    if timeout 5 wget -q -O /dev/null "http://$host:9121/health/ready" 2>/dev/null; then
        skip "$host belongs to a running cluster"
    fi
done
exec holdfast-server "$@"
