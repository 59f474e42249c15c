"""The newest libraries behind one address for three nodes, and which of them repeat a write whose reply is lost.

Usage: newest.py SERVER_BINARY DIRECTORY, where scripts/clients has installed them in DIRECTORY.

Each key names a library with its default options, or with ":once" those of docs/using/connect.md.
"""
import itertools
import os
import select
import socket
import socketserver
import subprocess
import sys
import threading
from contextlib import suppress

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from nodes import HERE, Cluster

REPEATING = {"redis-py", "ioredis", "lettuce", "redisson"}


class Balancer(socketserver.ThreadingTCPServer):
    """Gives each connection to the next node, and closes it instead of answering the first INCR of a key."""

    daemon_threads = True
    request_queue_size = 128

    def __init__(self, ports: list[int]) -> None:
        super().__init__(("127.0.0.1", 0), Connection)
        self.ports = itertools.cycle(ports)


class Connection(socketserver.BaseRequestHandler):
    def handle(self) -> None:
        loses_reply = False
        with suppress(OSError), socket.create_connection(("127.0.0.1", next(self.server.ports))) as node:
            while True:
                source = select.select([self.request, node], [], [])[0][0]
                data = source.recv(1 << 16)
                if not data or (loses_reply and b":1\r\n" in data):
                    return
                loses_reply |= b"\nINCR" in data.upper()
                (self.request if source is node else node).sendall(data)


def increment_by_redis_py(port: int) -> list[str]:
    clients = {
        "redis-py": redis.Redis("127.0.0.1", port),
        "redis-py:url": redis.from_url(f"redis://127.0.0.1:{port}"),
        "redis-py:once": redis.Redis("127.0.0.1", port, socket_timeout=10, retry=Retry(NoBackoff(), 0)),
    }
    for key, client in clients.items():
        with suppress(redis.RedisError):
            client.incr(key)
    return list(clients)


def follow_a_leader_that_hangs(cluster: Cluster) -> None:
    leader = cluster.leader()
    followers = [node for node in cluster.nodes if node is not leader]
    args = [leader.process.pid, leader.port, *(node.port for node in followers)]
    try:
        subprocess.run(["node", f"{HERE}/newest/sentinel.js", *map(str, args)], check=True)
    finally:
        leader.process.kill()


def main(binary: str, directory: str) -> None:
    cluster = Cluster(binary, "--maxmemory", "1gb", "--sentinel", "yes",
                      "--evictable-keys", "cache:*", "--evictable-keys-policy", "allkeys-lru")
    balancer = Balancer([node.port for node in cluster.nodes])
    threading.Thread(target=balancer.serve_forever, daemon=True).start()
    port = balancer.server_address[1]
    os.environ["NODE_PATH"] = os.path.abspath(f"{directory}/node_modules")
    keys = increment_by_redis_py(port)
    for needed, command, names in [
        ("node_modules", ["node", f"{HERE}/newest/libraries.js"], ["node-redis", "ioredis", "ioredis:once"]),
        ("java", ["java", "-cp", f"{directory}/java/*", f"{HERE}/newest/Increment.java"],
         ["lettuce:once", "redisson:once", "lettuce", "redisson", "jedis"]),
    ]:
        if os.path.isdir(f"{directory}/{needed}"):
            subprocess.run([*command, str(port), *names], check=True)
            keys += names
        else:
            print(f"!!! SKIPPED: {', '.join(names)}: not installed", file=sys.stderr)
    counts = {key: int(cluster.nodes[0].client.get(key) or 0) for key in keys}
    print(f"runs of one INCR whose reply is lost: {counts}")
    if not all(count > 1 if key in REPEATING else count == 1 for key, count in counts.items()):
        sys.exit("that is not what docs/using/connect.md says")
    if "node-redis" in keys:
        follow_a_leader_that_hangs(cluster)


main(*sys.argv[1:])
