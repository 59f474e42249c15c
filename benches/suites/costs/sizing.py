"""What members need: for a backlog that is being worked on, for a member that returns late, and for millions of keys."""

import random
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import partial

from harness.deployments import Cluster, Node
from harness.processes import output, wait_until

from ..comparisons.fixed_rate import Load, generator
from ..suite import Bench, Row, Suite
from ..table import number

MIB = 1 << 20
MAXMEMORY = "340mb"
BACKLOG_BYTES = 300 * MIB
BYTES_PER_SCRIPT = 100_000
WRITES_PER_S = 2000
JOBS_PER_PIPELINE = 20
RETURN_KEYS = 76_000
RETURN_VALUE_BYTES = 4000
KEYS = 5_000_000
PEAK_COLUMNS = ("MiB", "data", "peak of a snapshot", "of a restart", "of a catch-up")
KEYS_COLUMNS = ("keys of 100 bytes", "data, MiB", "resident peak, MiB", "disk, MiB", "restart, s", "join, s")


@dataclass(frozen=True)
class Backlog:
    """One key. In its commands, `job` stands for a job, `n` for the job's number, and `score` for a scattered number."""

    title: str
    job_bytes: int
    add: str
    remove: str

    def command(self, words: str, nth: int) -> list[object]:
        values = {"job": str(nth).ljust(self.job_bytes, "x"), "n": nth, "score": random.randrange(1 << 32)}
        return [values.get(word, word) for word in words.split()]

    def fill(self, node: Node, size: int) -> int:
        """Adds jobs until the node has that many bytes of data, and returns their number."""
        arguments = ", ".join(word if word in ("job", "n", "score") else f"'{word}'" for word in self.add.split())
        script = (f"local filler = string.rep('x', {self.job_bytes}) for n = ARGV[1] + 1, 0 + ARGV[2] do "
                  f"local job, score = (n .. filler):sub(1, #filler), n * 2654435761 % 2^32 redis.call({arguments}) end")
        client = node.connect()
        step = BYTES_PER_SCRIPT // self.job_bytes
        count = 0
        while data_bytes(node) < size:
            client.call("EVAL", script, 1, "backlog", count, count + step)
            count += step
        return count


BACKLOGS = {
    "LIST": Backlog("list", 200, "RPUSH backlog job", "LPOP backlog"),
    "SET": Backlog("set", 200, "SADD backlog job", "SPOP backlog"),
    "SORTED_SET": Backlog("sorted set", 200, "ZADD backlog score job", "ZPOPMIN backlog"),
    "SORTED_IDS": Backlog("sorted set", 36, "ZADD backlog score job", "ZPOPMIN backlog"),
    "HASH": Backlog("hash", 200, "HSET backlog n job", "HDEL backlog n"),
    "STREAM": Backlog("stream", 200, "XADD backlog n task job", "XDEL backlog n"),
    "DELAYED": Backlog("delayed messages", 2000, "XADD backlog DELAY 86400000 n task job", "XDEL backlog n"),
}


@contextmanager
def working(node: Node, backlog: Backlog, count: int) -> Iterator[None]:
    """Removes and adds jobs at a fixed rate during the block. A refused write fails the row."""
    client = node.connect()
    done = threading.Event()

    def work() -> None:
        last = count
        due = time.monotonic()
        while not done.wait(max(0, due - time.monotonic())):
            client.pipeline(command for nth in range(last + 1, last + JOBS_PER_PIPELINE + 1) for command in
                            (backlog.command(backlog.remove, random.randint(1, last)), backlog.command(backlog.add, nth)))
            last += JOBS_PER_PIPELINE
            due += 2 * JOBS_PER_PIPELINE / WRITES_PER_S

    with ThreadPoolExecutor(1) as pool:
        worker = pool.submit(work)
        try:
            yield
        finally:
            done.set()
        worker.result()


def data_bytes(node: Node) -> int:
    memory = node.info("memory")
    return int(memory["used_memory"]) - int(memory["mem_not_counted_for_evict"])


def data_mib(node: Node) -> str:
    return number(data_bytes(node) / MIB)


def peak_mib(nodes: Sequence[Node]) -> str:
    return number(max(node.memory_bytes("VmHWM") for node in nodes) / MIB)


def snapshot(node: Node) -> None:
    """Returns once the node has a snapshot of all that was written."""
    index = int(node.info("raft")["raft_last_index"])
    wait_until("a snapshot is written",
               lambda: int(node.info("raft")["raft_snapshot_index"]) >= index or not node.ask("BGREWRITEAOF"))


def lengthen_log(leader: Node) -> None:
    """Lets the next snapshot purge the log, of which it leaves the last 1,000 entries."""
    leader.benchmark(["-c", "1", "-n", "2000", "INCR", "entries"], leader.clients)


def is_log_purged(node: Node) -> bool:
    raft = node.info("raft")
    return int(raft["raft_log_entries"]) < int(raft["raft_last_index"])


def catch_up(cluster: Cluster, node: Node) -> None:
    index = int(cluster.leader().info("raft")["raft_last_index"])
    wait_until("the node has all data", lambda: int(node.info("raft")["raft_applied_index"]) >= index)


def measure_backlog(backlog: Backlog, bench: Bench) -> None:
    cluster = bench.cluster("--maxmemory", MAXMEMORY, nodes=1)
    node = cluster.leader()
    count = backlog.fill(node, bench.scaled(BACKLOG_BYTES))
    lengthen_log(node)
    data = data_mib(node)
    with working(node, backlog, count):
        snapshot(node)
    saving = peak_mib([node])
    # The purge follows a moment after the snapshot. Without it, a new member would replay the log instead.
    wait_until("the log is purged", lambda: is_log_purged(node))
    node.kill()
    node.start()
    catch_up(cluster, node)
    restarting = peak_mib([node])
    new = cluster.add(bench.site)
    catch_up(cluster, new)
    wait_until("the member has received a snapshot", lambda: "receiving a snapshot" in new.log.read_text())
    bench.report(PEAK_COLUMNS, bench.row.title, data, saving, restarting, peak_mib([new]))


def measure_return(bench: Bench) -> None:
    cluster = bench.cluster("--maxmemory", MAXMEMORY)
    leader, late = cluster.leader(), cluster.follower()
    load = Load(bench.scaled(RETURN_KEYS), 0, RETURN_VALUE_BYTES)
    load.fill(cluster)
    late.kill()
    load.generate(leader)
    lengthen_log(leader)
    snapshot(leader)
    wait_until("the log is purged", lambda: int(leader.info("raft")["raft_log_entries"]) < 2000)
    # The member must also catch up with the log that follows the snapshot.
    replace(load, keys=load.keys // 2).generate(leader)
    late.start()
    cluster.settle()
    wait_until("the member has received a snapshot", lambda: "receiving a snapshot" in late.log.read_text())
    bench.report(PEAK_COLUMNS, bench.row.title, data_mib(leader), "", "", peak_mib([late]))


def seconds_until_caught_up(cluster: Cluster, node: Node, began: float) -> str:
    catch_up(cluster, node)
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


SUITE = Suite("sizing", "memory, disk and times of members with a backlog in one key, and with millions of keys", [
    *(Row(name, f"{backlog.title}, {backlog.job_bytes:,} bytes each", partial(measure_backlog, backlog))
      for name, backlog in BACKLOGS.items()),
    Row("RETURN", "strings of 4 kB, at a member with old data", measure_return, [generator]),
    Row("KEYS", "five million keys", measure_keys, [generator]),
], needs_disk=True)
