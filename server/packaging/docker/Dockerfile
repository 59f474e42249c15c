# The server, holdfast-lock and redis-cli in a small image. Build it from the project's root:
#
#   docker build --file server/packaging/docker/Dockerfile --tag holdfast .
FROM rust:1.100-alpine AS build
# The C compiler builds the Lua interpreter, the allocator and the cryptography.
RUN apk add --no-cache build-base linux-headers
WORKDIR /src
COPY . .
# For --version, INFO and the log: --build-arg HOLDFAST_COMMIT=$(git rev-parse --short=8 HEAD)
ARG HOLDFAST_COMMIT
RUN --mount=type=cache,target=/usr/local/cargo/registry --mount=type=cache,target=/src/target \
    cargo build --profile dist --locked --package holdfast --package redlock-client \
        --features redlock-client/cli --bin holdfast-server --bin holdfast-lock \
        --package holdfast-os --bin holdfast-take-volume \
    && mkdir /out \
    && strip -o /out/holdfast-server target/dist/holdfast-server \
    && strip -o /out/holdfast-lock target/dist/holdfast-lock \
    && strip -o /out/holdfast-take-volume target/dist/holdfast-take-volume

FROM alpine:3.22
COPY --from=build /out/ /usr/bin/
# Services that were written for Redis's or Valkey's image use bash, and their names for programs and users.
# Whichever user a service names can write to a new volume. The server's own files are private.
RUN apk add --no-cache bash ca-certificates setpriv valkey-cli \
    && ln -s valkey-cli /usr/bin/redis-cli \
    && ln -s /usr/bin/redis-cli /usr/bin/valkey-cli /usr/local/bin/ \
    && for name in holdfast-server redis-server valkey-server docker-entrypoint.sh; do \
        ln -s /usr/bin/entrypoint "/usr/local/bin/$name"; done \
    && printf '%s::/data:/sbin/nologin\n' holdfast:x:6379:6379 redis:x:999:1000 valkey:x:999:1000 >>/etc/passwd \
    && printf '%s:\n' holdfast:x:6379 redis:x:1000 valkey:x:1000 >>/etc/group \
    && install -d -o 6379 -g 6379 -m 1777 /data \
    && chgrp 6379 /usr/bin/holdfast-take-volume && chmod 4750 /usr/bin/holdfast-take-volume
COPY --chmod=755 server/packaging/docker/entrypoint server/packaging/docker/holdfast-member /usr/bin/
COPY LICENSE-APACHE LICENSE-MIT /usr/share/doc/holdfast/
# A number, because Kubernetes cannot check by name that the user is not root.
USER 6379:6379
# The default of 'dir' is the working directory.
WORKDIR /data
VOLUME /data
# Clients, metrics and health, other members.
EXPOSE 6379 9121 16379
# The server tells the health check its port there. That directory is writable in a read-only container too.
ENV HOLDFAST_ADDRESS_FILE=/dev/shm/holdfast-address
# A server that loads its data answers too, with an error.
HEALTHCHECK --interval=10s --timeout=3s --start-period=10s \
    CMD ["holdfast-member", "answers"]
ENTRYPOINT ["entrypoint"]
