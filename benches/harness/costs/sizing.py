"""What three nodes need: for one large key, for a member that returns late, and for millions of keys."""

from __future__ import annotations

import time
from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from ..comparisons.fixed_rate import Load, generator
from ..deployments import Cluster, Node
from ..processes import output, wait_until
from ..suite import Bench, Row, Suite
from ..table import number

MIB = 1 << 20
ELEMENTS = 60_000
ELEMENT_BYTES = 4000
KEYS = 5_000_000
PEAK_COLUMNS = ("MiB", "`maxmemory`", "data", "highest resident peak")
KEYS_COLUMNS = ("keys of 100 bytes", "data, MiB", "resident peak, MiB", "disk, MiB", "restart, s", "join, s")
# The words before an element, in which `#` stands for its number.
ADDITIONS = {"list": "RPUSH backlog", "set": "SADD backlog", "sorted set": "ZADD backlog #", "hash": "HSET backlog #",
             "stream": "XADD backlog * job"}


def data_mib(node: Node) -> str:
    memory = node.info("memory")
    return number((int(memory["used_memory"]) - int(memory["mem_not_counted_for_evict"])) / MIB)


def peak_mib(nodes: Sequence[Node]) -> str:
    return number(max(node.memory_bytes("VmHWM") for node in nodes) / MIB)


def snapshot(node: Node) -> None:
    """Returns once the node has a snapshot of all that was written."""
    index = int(node.info("raft")["raft_last_index"])
    wait_until("a snapshot is written",
               lambda: int(node.info("raft")["raft_snapshot_index"]) >= index or not node.ask("BGREWRITEAOF"))


def measure_one_key(words: str, bench: Bench) -> None:
    cluster = bench.cluster("--maxmemory", "340mb")
    cluster.follower().connect().pipeline((*words.replace("#", str(nth)).split(), str(nth).ljust(ELEMENT_BYTES, "x"))
                                          for nth in range(bench.scaled(ELEMENTS)))
    for node in cluster.nodes:
        snapshot(node)
    bench.report(PEAK_COLUMNS, bench.row.title, "340", data_mib(cluster.leader()), peak_mib(cluster.nodes))


def measure_return(bench: Bench) -> None:
    cluster = bench.cluster("--maxmemory", "256mb")
    leader, late = cluster.leader(), cluster.follower()
    load = Load(bench.scaled(ELEMENTS - 1000), 0, ELEMENT_BYTES)
    load.fill(cluster)
    late.kill()
    load.generate(leader)
    # A snapshot leaves the last 1,000 entries in the log.
    leader.benchmark(["-c", "1", "-n", "2000", "INCR", "entries"], leader.clients)
    snapshot(leader)
    wait_until("the log is purged", lambda: int(leader.info("raft")["raft_log_entries"]) < 2000)
    # The member must also catch up with the log that follows the snapshot.
    replace(load, keys=load.keys // 2).generate(leader)
    late.start()
    cluster.settle()
    wait_until("the member has received a snapshot", lambda: "receiving a snapshot" in late.log.read_text())
    bench.report(PEAK_COLUMNS, bench.row.title, "256", data_mib(leader), peak_mib([late]))


def seconds_until_caught_up(cluster: Cluster, node: Node, began: float) -> str:
    index = int(cluster.leader().info("raft")["raft_applied_index"])
    wait_until("the node has all data", lambda: int(node.info("raft")["raft_applied_index"]) >= index)
    return number(time.monotonic() - began)


def measure_keys(bench: Bench) -> None:
    cluster = bench.cluster()
    load = Load(bench.scaled(KEYS), 0, 100)
    load.fill(cluster)
    node = cluster.follower()
    sizes = data_mib(node), peak_mib(cluster.nodes), output(["du", "-sm", str(node.log.parent)]).split()[0]
    node.kill()
    began = time.monotonic()
    node.start()
    restart_s = seconds_until_caught_up(cluster, node, began)
    began = time.monotonic()
    join_s = seconds_until_caught_up(cluster, cluster.add(bench.site), began)
    bench.report(KEYS_COLUMNS, f"{load.keys:,}", *sizes, restart_s, join_s)


SUITE = Suite("sizing", "memory, disk and times of three nodes with one large key, and with millions of keys", [
    *(Row(kind.upper().replace(" ", "_"), f"one {kind}", partial(measure_one_key, words)) for kind, words in ADDITIONS.items()),
    Row("RETURN", "a member that needs a snapshot", measure_return, [generator]),
    Row("KEYS", "five million keys", measure_keys, [generator]),
], needs_disk=True)
