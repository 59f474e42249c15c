"""Clients of Redis Cluster on several Raft groups, while groups split and move and a leader dies.

Usage: groups.py SERVER_BINARY [NODES GROUPS]. Uses redis-py and, where they are, redis-cli and ioredis.
"""
import contextlib
import os
import shutil
import subprocess
import sys

from redis import Redis
from redis.cluster import RedisCluster
from redis.exceptions import RedisClusterException

import workers
from workers import Cluster, Node

KEYS = [f"key{number}" for number in range(50)]
IOREDIS = """
const cluster = new (require('ioredis').Cluster)([{ host: '127.0.0.1', port: +process.argv[1] }]);
Promise.all(process.argv.slice(2).map((key) => cluster.get(key)))
  .then((values) => { console.log([...new Set(values)].join()); cluster.disconnect(); });
"""


def wait_until(what, holds):
    def look():
        with contextlib.suppress(RedisClusterException):
            return holds()

    workers.wait_until(what, look)


class Groups(Cluster):
    def __init__(self):
        self.nodes = []

    def form(self, binary, nodes=4, groups=3):
        self.nodes.extend(Node(binary, ()) for _ in range(int(nodes)))
        self.operate("RAFT.CLUSTER", "INIT", "GROUPS", groups)
        for node in self.nodes[1:]:
            self.operate("RAFT.CLUSTER", "JOIN", f"127.0.0.1:{self.nodes[0].port}", on=node)

    def operate(self, *words, on=None):
        return Redis(port=(on or self.nodes[0]).port, socket_timeout=150).execute_command(*words)

    def rebalance(self):
        wait_until("the cluster is balanced", lambda: not self.operate("RAFT.CLUSTER", "REBALANCE"))


def output(*words):
    return subprocess.run(words, capture_output=True, text=True, timeout=60).stdout.strip()


def check(client, port, value):
    """Each client gets through, at the latest after it has fetched the slots again."""
    wait_until(f"redis-py writes {value}", lambda: all(client.set(key, value) for key in KEYS))
    wait_until(f"redis-py reads {value}", lambda: set(client.mget_nonatomic(KEYS)) == {value})
    if shutil.which("redis-cli"):
        wait_until(f"redis-cli reads {value}", lambda: output("redis-cli", "-c", "-p", port, "GET", KEYS[0]) == value)
    if "NODE_PATH" in os.environ:
        wait_until(f"ioredis reads {value}", lambda: output("node", "-e", IOREDIS, port, *KEYS) == value)


def main():
    cluster = Groups()
    try:
        cluster.form(*sys.argv[1:])
        port = str(cluster.nodes[0].port)
        wait_until("all groups serve", lambda: RedisCluster(host="127.0.0.1", port=int(port)))
        client = RedisCluster(host="127.0.0.1", port=int(port), decode_responses=True, socket_timeout=15)
        check(client, port, "at first")
        wait_until("a group is split", lambda: cluster.operate("RAFT.GROUP", "SPLIT", 1))
        cluster.rebalance()
        check(client, port, "after a split and moves")
        if shutil.which("redis-cli"):
            report = lambda: output("redis-cli", "--cluster", "check", f"127.0.0.1:{port}")
            wait_until("all nodes agree, and cover all slots", lambda: report().count("[OK] All") == 2)
        cluster.nodes[-1].process.kill()
        check(client, port, "after a crash")
    finally:
        cluster.stop()


if __name__ == "__main__":
    main()
