# A cluster of three on one machine, to try it. In production each member has a machine of its own.
# Set HOLDFAST_PASSWORD, HOLDFAST_RAFT_SECRET and HOLDFAST_ADMIN_TOKEN, then:
#
#   docker compose --file server/packaging/docker/compose.cluster.yml up --detach
name: holdfast-cluster

x-member: &member
  build:
    context: ../../..
    dockerfile: server/packaging/docker/Dockerfile
  image: holdfast
  command: [--raft, "yes", --raft-peers, "a:6379 b:6379 c:6379", --admin-port, "9121",
            --activedefrag, "yes", --active-defrag-cycle-max, "90"]
  environment:
    HOLDFAST_PASSWORD: ${HOLDFAST_PASSWORD:?set a password for the clients}
    HOLDFAST_RAFT_SECRET: ${HOLDFAST_RAFT_SECRET:?set a secret for the members}
    HOLDFAST_ADMIN_TOKEN: ${HOLDFAST_ADMIN_TOKEN:?set a token for the console}
    # For Prometheus. It can only read the metrics.
    HOLDFAST_METRICS_TOKEN: ${HOLDFAST_METRICS_TOKEN:-}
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
    ports: ["127.0.0.1:7001:6379"]
    volumes: ["data-a:/data"]
  b:
    <<: *member
    ports: ["127.0.0.1:7002:6379"]
    volumes: ["data-b:/data"]
  c:
    <<: *member
    ports: ["127.0.0.1:7003:6379"]
    volumes: ["data-c:/data"]

# Compose takes a key of one letter for a Windows drive. The names are those that such keys had, so existing data stays.
volumes:
  data-a:
    name: ${COMPOSE_PROJECT_NAME:-holdfast-cluster}_a
  data-b:
    name: ${COMPOSE_PROJECT_NAME:-holdfast-cluster}_b
  data-c:
    name: ${COMPOSE_PROJECT_NAME:-holdfast-cluster}_c
