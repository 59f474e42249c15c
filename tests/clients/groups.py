"""Clients work on six nodes with eight Raft groups, while groups split and move and a leader dies.

Usage: groups.py SERVER_BINARY PEERS, where scripts/clients has installed the clients in PEERS.

Each library runs a plain client and a cluster client, in a program that gets one node's port. A client
sets one key `CLIENT:NUMBER` after the other to its own name, and reads it back. It prints `KEY written`,
`KEY read VALUE` or `KEY error TEXT`. At the end of its input a program makes its last checks and exits
with 0.
"""
import os
import re
import shutil
import subprocess
import sys
import tempfile
import threading
import time
from contextlib import ExitStack

from redis import Redis
from redis.crc import key_slot

from nodes import HERE, Cluster, wait_until

NODES, GROUPS = 6, 8
PATIENCE_S = 60


class Program:
    """A process with clients, and what they have reported."""

    def __init__(self, libraries, command):
        self.slots_read = {name + kind: [] for name in libraries for kind in ("", "-cluster")}
        self.written, self.errors, self.faults = [], [], []
        self.log = tempfile.TemporaryFile("w+", errors="replace")
        self.process = subprocess.Popen(
            command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=self.log, text=True)
        self.listener = threading.Thread(target=self.listen, daemon=True)
        self.listener.start()

    def listen(self):
        for line in self.process.stdout:
            key, event, text = (line.strip().split(" ", 2) + ["", ""])[:3]
            name = key.split(":")[0]
            is_redirected = "cluster" not in name and re.search(r"\b(MOVED|ASK)\b", text)
            if event == "written":
                self.written.append(key)
            elif event == "read" and text == key:
                self.slots_read[name].append(key_slot(key.encode()))
            elif event == "error" and not is_redirected:
                self.errors.append(line)
            elif line.endswith("\n"):
                self.faults.append(line)

    def fail(self, why):
        self.log.seek(0)
        sys.exit(f"groups: {why}\n{''.join(self.errors[-10:])}{self.log.read()[-6000:]}")

    def wait_for_all(self, ranges, when):
        end = time.monotonic() + PATIENCE_S
        for name, slots in self.slots_read.items():
            while missing := [one for one in ranges if not any(slot in one for slot in slots)]:
                if time.monotonic() > end or self.process.poll() is not None:
                    self.fail(f"{when}, {name} does not reach the slots {missing}")
                time.sleep(0.1)

    def finish(self, node):
        self.process.stdin.close()
        if self.process.wait(PATIENCE_S) != 0:
            self.fail(f"the last checks of {self.process.args[0]} failed")
        self.listener.join()
        if self.faults:
            self.fail(f"wrong answers: {self.faults[:10]}")
        values = node.client.mget(self.written)
        if lost := [key for key, value in zip(self.written, values) if value != key.encode()]:
            self.fail(f"acknowledged writes are lost: {lost[:10]}")


def installed(peers):
    """Yields the libraries and the command of each program that can run."""
    yield ["redis-py"], [sys.executable, f"{HERE}/redis_py_groups.py"]
    java = ["java", "-XX:TieredStopAtLevel=1", "-cp", f"{peers}/java/*", f"{HERE}/java/Groups.java"]
    for names, needed, command in (
        (["ioredis"], "node/node_modules/ioredis", ["node", f"{HERE}/ioredis_groups.js"]),
        (["go-redis"], "go-redis", [f"{peers}/go-redis", "groups"]),
        (["Jedis", "Lettuce", "Redisson"], "java", java),
    ):
        if os.path.exists(f"{peers}/{needed}") and shutil.which(command[0]):
            yield names, command
        else:
            print(f"!!! SKIPPED: {', '.join(names)} on several groups: not installed", file=sys.stderr)


def operate(node, *words):
    # A new connection, because one that has asked for the slots gets MOVED.
    with Redis(port=node.port, socket_timeout=PATIENCE_S) as client:
        return client.execute_command(*words)


def form(binary, cleanup):
    cluster = Cluster(binary, "--raft-client-mode", "cluster", groups=GROUPS, nodes=NODES)
    cleanup.callback(cluster.stop)
    nodes = cluster.nodes
    wait_until("all groups serve", lambda: all(node.client.dbsize() == 0 for node in nodes))
    return nodes


def redis_cli(*words, commands=""):
    done = subprocess.run(["redis-cli", *words], input=commands, capture_output=True, text=True, timeout=PATIENCE_S)
    return done.stdout


def check_redis_cli(node, when):
    # CLUSTER SLOTS makes the node redirect.
    commands = "CLUSTER SLOTS\n" + "".join(f'SET cli{n} "{when}"\nGET cli{n}\n' for n in range(30))
    wait_until(f"{when}, redis-cli -c writes and reads",
               lambda: redis_cli("-c", "-p", str(node.port), commands=commands).count(when) == 30)
    wait_until(f"{when}, redis-cli finds that all nodes agree, and cover all slots",
               lambda: redis_cli("--cluster", "check", f"127.0.0.1:{node.port}").count("[OK] All") == 2)


def all_work(programs, node, when):
    """Waits until each client has written and read in each group, from now on."""
    ranges = [range(first, last + 1) for first, last, *_ in operate(node, "CLUSTER", "SLOTS")]
    for program in programs:
        for slots in program.slots_read.values():
            slots.clear()
    for program in programs:
        program.wait_for_all(ranges, when)
    if shutil.which("redis-cli"):
        check_redis_cli(node, when)
    written, errors = (sum(len(getattr(one, part)) for one in programs) for part in ("written", "errors"))
    print(f"groups: {when}: {len(ranges)} groups, {written} writes and {errors} errors so far", flush=True)


def main(binary, peers):
    os.environ["NODE_PATH"] = os.path.abspath(f"{peers}/node/node_modules")
    if not shutil.which("redis-cli"):
        print("!!! SKIPPED: redis-cli on several groups: not installed", file=sys.stderr)
    with ExitStack() as cleanup:
        first, *_, last = form(binary, cleanup)
        programs = []
        for names, command in installed(peers):
            programs.append(Program(names, [*command, str(last.port)]))
            cleanup.callback(programs[-1].process.kill)
        all_work(programs, last, "at first")

        for group in (0, 1):
            wait_until("a group is split", lambda: operate(first, "RAFT.GROUP", "SPLIT", group))
        wait_until("the cluster is balanced", lambda: not operate(first, "RAFT.CLUSTER", "REBALANCE"))
        all_work(programs, last, "after splits and moves")

        # Each node leads a group now, and this one leads group 0.
        first.process.kill()
        first.process.wait()
        all_work(programs, last, "after a crash")
        for program in programs:
            program.finish(last)
    print(f"groups: {', '.join(name for one in programs for name in one.slots_read)} lost no write")


if __name__ == "__main__":
    main(*sys.argv[1:])
