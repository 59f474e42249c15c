"""How long heavy work on three nodes holds up other clients, and whether it causes an election."""

from __future__ import annotations

import socket
import sys
import tempfile
import time
from argparse import Namespace
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from pathlib import Path
from threading import Event

from .deployments import Cluster, Node, Site
from .network import Network
from .processes import TIMEOUT_S, Failure, unwind_on_signals

CROWD = 500
MEMBERS = 4_000_000
EXPIRING_KEYS = 200_000
TTL_S = 4
# Scripts fill the data in parts of this size, so that filling causes no stall of its own.
PART = 10_000


def connect(node: Node) -> socket.socket:
    return socket.create_connection((node.host.address, int(node.port)), TIMEOUT_S)


def longest_ms(node: Node, command: str, is_over: Event) -> float:
    """Repeats a command with a short reply, and returns its longest time."""
    longest_s = 0.0
    with connect(node) as connection:
        while not is_over.wait(0.005):
            began = time.monotonic()
            connection.sendall(f"{command}\r\n".encode())
            if (reply := connection.recv(1024))[:1] in b"-":
                raise Failure(f"{command}: {reply!r}")
            longest_s = max(longest_s, time.monotonic() - began)
    return longest_s * 1000


@contextmanager
def probed(cluster: Cluster, name: str, on_key: str) -> Iterator[None]:
    leader, follower, term, is_over = cluster.leader(), cluster.follower(), cluster.term(), Event()
    probes = [(leader, "PING"), (leader, "INCR other"), (follower, "GET other"), (leader, on_key)]
    with ThreadPoolExecutor(len(probes)) as pool:
        times = [pool.submit(longest_ms, node, command, is_over) for node, command in probes]
        try:
            yield
        finally:
            is_over.set()
    print(f"| {name} | {' | '.join(f'{each.result():.0f}' for each in times)} | {cluster.term() - term} |", flush=True)


def fill(node: Node, count: int, call: str) -> None:
    for first in range(0, count, PART):
        node.ask("EVAL", f"for i = {first}, {first + PART - 1} do redis.call({call}) end", "0")


def wait_until(is_done: Callable[[], bool]) -> None:
    until = time.monotonic() + TIMEOUT_S
    while not is_done():
        if time.monotonic() > until:
            raise Failure(f"not done within {TIMEOUT_S} s")
        time.sleep(0.1)


def crowded_script(cluster: Cluster) -> None:
    leader = cluster.leader()
    with ExitStack() as stack:
        runner, *crowd = (stack.enter_context(connect(leader)) for _ in range(CROWD + 1))
        with probed(cluster, f"a script of 3 s, and {CROWD} clients INCR its key", "INCR hot"):
            runner.sendall(b'EVAL "while true do end" 1 hot\r\n')
            for client in crowd:
                client.sendall(b"INCR hot\r\n")
            time.sleep(3)
            leader.ask("SCRIPT", "KILL")
            for client in crowd:
                client.recv(1024)


def snapshots(cluster: Cluster) -> None:
    fill(cluster.leader(), MEMBERS, "'zadd', 'large', i, 'member:' .. i")
    time.sleep(5)
    for role, node in ("the leader", cluster.leader()), ("a follower", cluster.follower()):
        for command in "BGSAVE", "BGREWRITEAOF":
            with probed(cluster, f"{command} at {role}, a sorted set of {MEMBERS:,}", "ZINCRBY large 1 member:1"):
                node.ask(command)
                time.sleep(5)


def expiry(cluster: Cluster) -> float:
    """Returns how long after the last key's time all nodes have removed all."""
    fill(cluster.leader(), EXPIRING_KEYS, f"'set', 'key:' .. i, i, 'ex', {TTL_S}")
    due = time.monotonic() + TTL_S
    with probed(cluster, f"{EXPIRING_KEYS:,} keys expire", "GET key:1"):
        wait_until(lambda: all(int(node.info("stats")["expired_keys"]) >= EXPIRING_KEYS for node in cluster.nodes))
        return max(0.0, time.monotonic() - due)


def run(args: Namespace) -> None:
    unwind_on_signals()
    try:
        with ExitStack() as stack:
            directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-", dir=args.data)))
            cluster = Cluster(Site(stack, directory, Network()), [args.ours])
            print("| longest wait, ms | PING | INCR of another key | its GET at a follower | the key | elections |")
            print("| --- " * 6 + "|")
            crowded_script(cluster)
            snapshots(cluster)
            print(f"\nAll nodes had removed all keys {expiry(cluster):.1f} s after the time of the last.")
    except Failure as failure:
        sys.exit(f"bench: {failure}")
