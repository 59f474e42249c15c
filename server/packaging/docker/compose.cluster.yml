# A cluster of three on one machine, to try it. In production each member has a machine of its own.
# Set HOLDFAST_PASSWORD, HOLDFAST_RAFT_SECRET and HOLDFAST_ADMIN_TOKEN, then:
#
#   docker compose --file server/packaging/docker/compose.cluster.yml up --detach
#   docker compose --file server/packaging/docker/compose.cluster.yml exec a redis-cli RAFT.CLUSTER INIT
#
# The second command founds the cluster, once. The others join by themselves.
name: holdfast-cluster

x-member: &member
  build:
    context: ../../..
    dockerfile: server/packaging/docker/Dockerfile
  image: holdfast
  environment:
    HOLDFAST_PASSWORD: ${HOLDFAST_PASSWORD:?set a password for the clients}
    HOLDFAST_RAFT_SECRET: ${HOLDFAST_RAFT_SECRET:?set a secret for the members}
    HOLDFAST_ADMIN_TOKEN: ${HOLDFAST_ADMIN_TOKEN:?set a token for the console}
    # For Prometheus. It can only read the metrics.
    HOLDFAST_METRICS_TOKEN: ${HOLDFAST_METRICS_TOKEN:-}
    HOLDFAST_JOIN: a:6379 b:6379 c:6379
    # For redis-cli in the container.
    REDISCLI_AUTH: ${HOLDFAST_PASSWORD}
  # Healthy is a member that has loaded its data and knows the leader.
  healthcheck:
    test: [CMD, wget, -q, -O, /dev/null, "http://127.0.0.1:9121/health/ready"]
    interval: 5s
    timeout: 3s
  restart: unless-stopped
  stop_grace_period: 2m
  read_only: true
  cap_drop: [ALL]
  security_opt: ["no-new-privileges:true"]

services:
  a:
    <<: *member
    command: [--raft, "yes", --raft-client-mode, standalone, --raft-announce, a, --admin-port, "9121"]
    ports: ["127.0.0.1:7001:6379"]
    volumes: ["a:/data"]
  b:
    <<: *member
    command: [--raft, "yes", --raft-client-mode, standalone, --raft-announce, b, --admin-port, "9121"]
    ports: ["127.0.0.1:7002:6379"]
    volumes: ["b:/data"]
  c:
    <<: *member
    command: [--raft, "yes", --raft-client-mode, standalone, --raft-announce, c, --admin-port, "9121"]
    ports: ["127.0.0.1:7003:6379"]
    volumes: ["c:/data"]

volumes:
  a:
  b:
  c:
