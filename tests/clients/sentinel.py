"""Clients of Redis Sentinel find the leader of a cluster, and the next one after it is killed.

Usage: sentinel.py SERVER_BINARY PEERS, where scripts/clients has installed the clients in PEERS.

redis-py runs in this process. The others run in programs that get the nodes' ports as arguments. For
each line `CLIENT VALUE` on standard input, that client sets the key CLIENT, and the program answers
with one line: the port of the server that the client uses, or an error. At the end of its input a
program makes its last checks and exits with 0.
"""
import os
import select
import subprocess
import sys
import tempfile
import time
from contextlib import ExitStack

import redis
from redis.sentinel import Sentinel

from nodes import HERE, Cluster, wait_until

PATIENCE_S = 90


class Program:
    """A process with one or more clients."""

    def __init__(self, command):
        self.log = tempfile.TemporaryFile("w+", errors="replace")
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self.log, text=True)

    def fail(self, why):
        self.log.seek(0)
        sys.exit(f"Sentinel: {why}\n{self.log.read()[-6000:]}")

    def set(self, name, value):
        if self.process.poll() is None:
            print(name, value, file=self.process.stdin, flush=True)
        ready, _, _ = select.select([self.process.stdout], [], [], PATIENCE_S)
        answer = self.process.stdout.readline() if ready else ""
        return answer.strip() if answer else self.fail(f"{name} does not answer")

    def finish(self):
        self.process.stdin.close()
        if self.process.wait(PATIENCE_S) != 0:
            self.fail(f"the last checks of {self.process.args[0]} failed")


class RedisPy:
    def __init__(self, nodes):
        places = [("127.0.0.1", node.port) for node in nodes]
        self.sentinel = Sentinel(places, min_other_sentinels=2, socket_timeout=20)
        self.master = self.sentinel.master_for("mymaster")

    def set(self, name, value):
        try:
            self.master.set(name, value)
            return str(self.master.info("server")["tcp_port"])
        except redis.RedisError as error:
            return repr(error)

    def check_followers(self, followers, value):
        """Without `followers`, the read goes to the master."""
        places = {("127.0.0.1", node.port) for node in followers}
        wait_until("redis-py finds the followers that live",
                   lambda: set(self.sentinel.discover_slaves("mymaster")) == places)
        read = self.sentinel.slave_for("mymaster").get("redis-py")
        if read != value.encode():
            sys.exit(f"Sentinel: redis-py read {read!r} on a follower, expected {value!r}")


def installed(peers):
    """Yields the names of the clients and the command of each program that can run."""
    java = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{peers}/java/*", f"{HERE}/java/Sentinels.java"]
    for names, needed, command in (
        (["ioredis"], "node/node_modules/ioredis", ["node", f"{HERE}/ioredis_sentinel.js"]),
        (["go-redis"], "go-redis", [f"{peers}/go-redis", "sentinel"]),
        (["Jedis", "Lettuce", "Redisson"], "java", java),
    ):
        if os.path.exists(f"{peers}/{needed}"):
            yield names, command
        else:
            print(f"!!! SKIPPED: {', '.join(names)} with Sentinel: not installed", file=sys.stderr)


def set_client_mode(nodes, mode):
    for node in nodes:
        node.client.config_set("raft-client-mode", mode)


def all_write(clients, cluster, value):
    """Waits until each client has written `value` at the leader."""
    leader = cluster.leader()
    for name, client in clients.items():
        end = time.monotonic() + PATIENCE_S
        while (answer := client.set(name, value)) != str(leader.port):
            if time.monotonic() > end:
                sys.exit(f"Sentinel: {name}, {value} the kill: got {answer}, expected {leader.port}")
            time.sleep(0.1)
        if leader.client.get(name) != value.encode():
            sys.exit(f"Sentinel: the write of {name} {value} the kill is missing")
    clients["redis-py"].check_followers([], value)
    living = [node for node in cluster.nodes if node.process.poll() is None]
    set_client_mode(living, "cluster")
    clients["redis-py"].check_followers([node for node in living if node is not leader], value)
    set_client_mode(living, "standalone")


def main(binary, peers):
    os.environ["NODE_PATH"] = os.path.abspath(f"{peers}/node/node_modules")
    with ExitStack() as cleanup:
        cluster = Cluster(binary, "--sentinel", "yes")
        cleanup.callback(cluster.stop)
        clients, programs = {"redis-py": RedisPy(cluster.nodes)}, []
        for names, command in installed(peers):
            program = Program([*command, *(str(node.port) for node in cluster.nodes)])
            cleanup.callback(program.process.kill)
            programs.append(program)
            clients.update(dict.fromkeys(names, program))

        all_write(clients, cluster, "before")
        leader = cluster.leader()
        leader.process.kill()
        leader.process.wait()
        all_write(clients, cluster, "after")
        for program in programs:
            program.finish()
    print(f"Sentinel: {', '.join(clients)} followed the leader")


main(*sys.argv[1:])
