# shellcheck shell=bash
# Both Compose files, the health check, and the way from a container of Redis and back.
source tests/packages/guest/image.bash

is_healthy() { answers healthy docker inspect --format '{{.State.Health.Status}}' "$1"; }
single=(docker compose --file server/packaging/docker/compose.yml)
cluster=(docker compose --file server/packaging/docker/compose.cluster.yml)

export PASSWORD=sesame SECRET=secret TOKEN=token REDISCLI_AUTH=sesame
follow operating/install.md Docker
for container in holdfast-holdfast-1 holdfast-cluster-{a,b,c}-1; do eventually is_healthy "$container"; done
for port in 6379 7001; do eventually answers OK redis-cli -p $port SET greeting hello; done

say "the data outlives the containers, in volumes with the released names"
"${single[@]}" down
"${cluster[@]}" down
docker volume inspect holdfast-cluster_{a,b,c} >/dev/null
"${single[@]}" up --detach
eventually answers hello redis-cli GET greeting
"${single[@]}" down
"${cluster[@]}" up --detach
eventually answers hello redis-cli -p 7002 GET greeting
"${cluster[@]}" kill a
eventually answers OK redis-cli -p 7003 SET greeting again
"${cluster[@]}" down
"${cluster[@]}" --project-name other config | grep 'name: other_a'

say "the health check follows --port"
docker run --detach --name other-port --read-only holdfast --port 6380
eventually is_healthy other-port
docker rm --force other-port

# service NAME IMAGE VOLUME [USER]
service() {
    echo "  $1: {image: $2, volumes: ['$3:/data'], user: '${4:-}', working_dir: /data,"
    echo "    command: redis-server --appendonly yes --requirepass $PASSWORD}"
}
deploy() {
    printf '%s\n' 'volumes: {first: , second: }' services: "$@" >compose.yml
    docker compose up --detach --remove-orphans
}
ask() { docker compose exec --env REDISCLI_AUTH="$PASSWORD" "$1" redis-cli "${@:2}"; }

say "from Redis by the image's name, and back as the manual says"
import_image redis /usr/bin/redis-{server,cli}
deploy "$(service cache redis first 999)"
eventually answers 1 ask cache INCR moves
deploy "$(service cache holdfast first)"
eventually answers 2 ask cache INCR moves
deploy "$(service cache holdfast first)" "$(service back redis second 999)"
eventually answers PONG ask back PING
follow operating/install.md "Back to Redis's image"
deploy "$(service cache redis second 999)"
eventually answers 2 ask cache GET moves
