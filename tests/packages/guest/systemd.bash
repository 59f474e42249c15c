# shellcheck shell=bash
# The Debian package under its unit. Each member is a container with a systemd of its own, and nsenter stands in for ssh.
# The guest itself is the reader's computer, the application's machines, and the Redis `old`.

ssh() {
    case $1 in
    app1 | app2 | old) sh -c "${*:2}" ;;
    *) nsenter --all --target "$(pgrep --parent "$(systemctl show --value -p MainPID "member-$1")" -x systemd)" sh -c "${*:2}" ;;
    esac
}

# start_machine NAME ADDRESS
start_machine() {
    local place=/payload/machines/$1
    mkdir -p "$place"/{changes,work,root}
    mount -t overlay overlay -o "lowerdir=/,upperdir=$place/changes,workdir=$place/work" "$place/root"
    echo "$1" >"$place/root/etc/hostname"
    systemd-id128 new >"$place/root/etc/machine-id"
    ip netns add "$1"
    ip link add "to-$1" up master lan type veth peer eth0 netns "$1"
    ip -netns "$1" address add "$2/24" dev eth0
    ip -netns "$1" link set eth0 up
    ip -netns "$1" link set lo up
    systemd-run --quiet --unit "member-$1" -p Delegate=yes systemd-nspawn --keep-unit --register=no --machine "$1" \
        --directory "$place/root" --network-namespace-path "/run/netns/$1" --bind /var/backups/holdfast \
        --bind-ro /payload:/packages:norbind --boot -- --unit=basic.target
    eventually ssh "$1" systemctl is-active basic.target
}

server_pid() { ssh "$1" systemctl show --value -p MainPID holdfast; }

say "three machines, of which a and b get the earlier package"
ip link add lan up type bridge
ip address add 192.0.2.1/24 dev lan
printf '192.0.2.%s\n' '1 old' '2 a' '3 b' '4 c' >>/etc/hosts
mkdir -p /var/backups/holdfast
start_machine a 192.0.2.2
start_machine b 192.0.2.3
start_machine c 192.0.2.4
for host in a b; do ssh $host dpkg --install /packages/earlier.deb; done
ssh c dpkg --install /packages/holdfast.deb
ssh c chown holdfast: /var/backups/holdfast
dpkg-deb --extract holdfast.deb unpacked
cp unpacked/usr/bin/holdfast-server bin/

say "one server with the packaged file"
ssh c systemctl start holdfast
answers PONG ssh c redis-cli PING
answers OK ssh c redis-cli CONFIG REWRITE
ssh c 'systemctl stop holdfast && rm -rf /var/lib/holdfast/*'

export URL=file:///var/backups/holdfast/first
follow operating/production.md
cli=(redis-cli --tls --cacert cluster/ca.pem)
eventually answers hello "${cli[@]}" -h holdfast.example.com GET greeting

say "an unattended upgrade restarts each member, and keeps its file"
for host in a b c; do
    before=$(server_pid $host)
    ssh $host dpkg --install /packages/holdfast.deb
    ssh $host cat /etc/holdfast/holdfast.conf | cmp - cluster/$host/holdfast.conf
    eventually answers hello "${cli[@]}" -h $host GET greeting
    [[ $(server_pid $host) != "$before" ]]
    answers enabled ssh $host systemctl is-enabled holdfast
done

say "systemd restarts a member that is killed"
ssh a systemctl kill --signal KILL holdfast
eventually answers 1 ssh a systemctl show --value -p NRestarts holdfast
eventually answers hello "${cli[@]}" -h a GET greeting

export OLD_PASSWORD=that-of-redis
old_cli=(env "REDISCLI_AUTH=$OLD_PASSWORD" redis-cli -h old)
systemctl stop haproxy
printf 'bind *\nrequirepass %s\n' "$OLD_PASSWORD" >>/etc/redis/redis.conf
systemctl start redis-server
answers 1 "${old_cli[@]}" INCR moves
follow operating/migration.md Replicate
follow operating/migration.md "Cut over"
eventually answers 1 "${cli[@]}" -h b GET moves
eventually answers OK "${cli[@]}" -h b SET moves 2
follow operating/migration.md "Go back"
answers 3 "${old_cli[@]}" INCR moves

say "a purge removes the file, and keeps the data"
for host in a c; do
    ssh $host 'dpkg --purge holdfast && test ! -e /etc/holdfast/holdfast.conf && test -d /var/lib/holdfast/raft'
done
