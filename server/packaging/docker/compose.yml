# One server that keeps a journal. Set HOLDFAST_PASSWORD, then:
#
#   docker compose --file server/packaging/docker/compose.yml up --detach
name: holdfast
services:
  holdfast:
    build:
      context: ../../..
      dockerfile: server/packaging/docker/Dockerfile
    image: holdfast
    command: [--activedefrag, "yes", --active-defrag-cycle-max, "90"]
    environment:
      HOLDFAST_PASSWORD: ${HOLDFAST_PASSWORD:?set a password for the clients}
      # For redis-cli in the container.
      REDISCLI_AUTH: ${HOLDFAST_PASSWORD}
    ports:
      - "127.0.0.1:6379:6379"
    volumes:
      - data:/data
    restart: unless-stopped
    # Time to save the data.
    stop_grace_period: 5m
    read_only: true
    cap_drop: [ALL]
    security_opt: ["no-new-privileges:true"]
volumes:
  data:
