"""How long heavy work on three nodes holds up other clients, and whether it causes an election."""

import time
from collections.abc import Iterator
from contextlib import contextmanager

from harness.deployments import Cluster
from harness.processes import wait_until

from ..probes import longest_waits_ms
from ..suite import Bench, Row, Suite
from ..table import number

CROWD = 500
SCRIPT_S = 3
MEMBERS = 4_000_000
# Longer than a snapshot of them takes.
SNAPSHOT_S = 5
EXPIRING_KEYS = 200_000
TTL_S = 4
COLUMNS = ("longest wait, ms", "PING", "INCR of another key", "its GET at a follower", "the key itself", "elections")


@contextmanager
def probed(bench: Bench, cluster: Cluster, what: str, on_key: str) -> Iterator[None]:
    leader, follower, term = cluster.leader(), cluster.follower(), cluster.term()
    with longest_waits_ms([(leader, "PING"), (leader, "INCR other"), (follower, "GET other"), (leader, on_key)]) as waits_ms:
        yield
    bench.report(COLUMNS, what, *map(number, waits_ms), str(cluster.term() - term))


def measure_script(bench: Bench) -> None:
    leader = (cluster := bench.cluster()).leader()
    runner, *crowd = (leader.connect() for _ in range(1 + bench.scaled(CROWD)))
    with probed(bench, cluster, f"a script of {SCRIPT_S} s, and {len(crowd)} clients INCR its key", "INCR hot"):
        runner.send(("EVAL", "while true do end", 1, "hot"))
        for client in crowd:
            client.send(("INCR", "hot"))
        time.sleep(SCRIPT_S)
        leader.ask("SCRIPT", "KILL")
        for client in crowd:
            client.read()


def measure_snapshots(bench: Bench) -> None:
    cluster, members, seconds = bench.cluster(), bench.scaled(MEMBERS), bench.scaled(SNAPSHOT_S)
    cluster.leader().connect().repeat(members, "'zadd', 'large', n, 'member:' .. n")
    time.sleep(seconds)
    for role, node in ("the leader", cluster.leader()), ("a follower", cluster.follower()):
        for command in "BGSAVE", "BGREWRITEAOF":
            with probed(bench, cluster, f"{command} at {role}, a sorted set of {members:,}", "ZINCRBY large 1 member:1"):
                node.ask(command)
                time.sleep(seconds)


def measure_expiry(bench: Bench) -> None:
    cluster, keys = bench.cluster(), bench.scaled(EXPIRING_KEYS)
    cluster.leader().connect().repeat(keys, f"'set', 'key:' .. n, n, 'ex', {TTL_S}")
    due = time.monotonic() + TTL_S
    with probed(bench, cluster, f"{keys:,} keys expire", "GET key:1"):
        wait_until("all nodes have removed all keys",
                   lambda: all(int(node.info("stats")["expired_keys"]) >= keys for node in cluster.nodes))
        print(f"  all nodes had removed all keys {max(0, time.monotonic() - due):.1f} s after the time of the last")


SUITE = Suite("stalls", "how long a script, snapshots of a large value and mass expiry hold up other clients", [
    Row("SCRIPT", "a long script on a key that many want", measure_script),
    Row("SNAPSHOTS", "BGSAVE and Raft snapshots of a large sorted set", measure_snapshots),
    Row("EXPIRY", "many keys that expire at once", measure_expiry),
])
