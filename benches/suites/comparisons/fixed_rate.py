"""Latency and cost far below the limit, for long enough that snapshots and rewrites happen."""

import os
import time
from collections.abc import Sequence
from dataclasses import dataclass, replace
from pathlib import Path

from harness.deployments import Cluster, Deployment, Node, primary_with_replicas, set_sync_delay, slow_syncs
from harness.processes import TIMEOUT_S, output

from .. import libraries
from ..suite import Bench, Row, Suite
from ..table import number
from ..witness import Pause, longest, witnessed
from .zones import in_zones

RATE = 4000
KEYS = 200_000
VALUE_BYTES = 2000
REST_S = 3
SLOW_SYNC_MS = 200
PERCENTILES = {"p50, ms": 0.5, "p99": 0.99, "p99.9": 0.999}
COLUMNS = ("", "server", *PERCENTILES, "% of a core, three nodes")
DETAIL_COLUMNS = ("", "server", "snapshots", "MB written by a node", "% of a core at rest, three nodes")
SLOW_COLUMNS = (f"syncs {SLOW_SYNC_MS} ms late at", *PERCENTILES, "changes of leader")
WITNESS_COLUMNS = (SLOW_COLUMNS[0], "longest latency, ms", "the witness then: timer", "… sync",
                   "the witness's longest: timer", "… sync")


def generator() -> str:
    return str(libraries.cargo("--locked", "-p", "fixed-rate", "--bin", "fixed-rate") / "fixed-rate")


@dataclass(frozen=True)
class Outcome:
    # The Unix time at which the first request was due.
    began_s: float
    latencies_ms: list[float]

    def longest_wait(self) -> Pause:
        latency_ms = max(self.latencies_ms)
        return Pause(self.began_s + self.latencies_ms.index(latency_ms) / RATE, latency_ms / 1000)


@dataclass(frozen=True)
class Load:
    keys: int
    seconds: float
    value_bytes: int = VALUE_BYTES

    def generate(self, node: Node, *timing: float) -> str:
        arguments = map(str, (self.keys, self.value_bytes, *timing))
        return output([*node.clients.prefix, generator(), node.address, *arguments], timeout_s=self.seconds + 5 * TIMEOUT_S)

    def fill(self, deployment: Deployment) -> None:
        self.generate(deployment.leader())
        deployment.settle()

    def run(self, node: Node) -> Outcome:
        began_us, *latencies_us = map(int, self.generate(node, RATE, self.seconds).split())
        return Outcome(began_us / 1e6, [latency_us / 1000 for latency_us in latencies_us])


def part(bench: Bench, parts: int) -> Load:
    """Returns a shorter load with fewer keys, which meets about as many snapshots."""
    return Load(bench.scaled(KEYS // parts), bench.options.seconds / parts)


def percentile(values: Sequence[float], share: float) -> float:
    return sorted(values)[int(len(values) * share)]


def percentiles(values: Sequence[float]) -> list[str]:
    return [number(percentile(values, share)) for share in PERCENTILES.values()]


def snapshot_marks(deployment: Deployment) -> list[str]:
    """Returns for each node a figure that changes with each snapshot or rewrite."""
    section, name = ("raft", "raft_snapshot_index") if isinstance(deployment, Cluster) else ("persistence", "aof_rewrites")
    return [node.info(section)[name] for node in deployment.nodes]


def observe(bench: Bench, side: str, deployment: Deployment, load: Load) -> None:
    nodes = deployment.nodes
    time.sleep(REST_S)
    at_rest = deployment.idle_share(REST_S) * len(nodes)
    load.fill(deployment)
    print(f"  {side} runs for {load.seconds:.0f} s", flush=True)
    marks = snapshot_marks(deployment)
    written = sum(node.written_bytes() for node in nodes)
    processor_s = deployment.processor_s_with_children()
    with deployment.without_elections():
        latencies = load.run(deployment.leader()).latencies_ms
    processor_s = deployment.processor_s_with_children() - processor_s
    written = sum(node.written_bytes() for node in nodes) - written
    saved = sum(before != after for before, after in zip(marks, snapshot_marks(deployment), strict=True))
    bench.report(COLUMNS, bench.row.title, side, *percentiles(latencies), number(100 * processor_s / load.seconds))
    bench.detail(DETAIL_COLUMNS, bench.row.title, side, f"on {saved} of {len(nodes)}",
                 number(written / len(nodes) / 1e6) if written else "", number(100 * at_rest))


def compare(bench: Bench, load: Load) -> None:
    """Runs one side after the other, because the upkeep of one would stall the disk of both."""
    with bench.apart() as own:
        observe(own, bench.peer_name, primary_with_replicas(own.site, own.peer()), load)
    with bench.apart() as own:
        observe(own, "Holdfast", own.cluster(), load)


def measure_in_memory(bench: Bench) -> None:
    with replace(bench, site=replace(bench.site, directory=Path("/dev/shm"))).apart() as own:
        observe(own, "Holdfast", own.cluster(), part(bench, 8))


def witness_cells(outcome: Outcome, timer: Sequence[Pause], syncs: Sequence[Pause]) -> list[str]:
    def with_time(pause: Pause) -> str:
        return f"{number(pause.seconds * 1000)} at {pause.began_s - outcome.began_s:.2f} s"

    wait = outcome.longest_wait()
    load = Pause(outcome.began_s, len(outcome.latencies_ms) / RATE + wait.seconds)
    then = [longest(pauses, during=wait) for pauses in (timer, syncs)]
    overall = [longest(pauses, during=load) for pauses in (timer, syncs)]
    return [with_time(wait), *(number(pause.seconds * 1000) if pause else "" for pause in then),
            *(with_time(pause) if pause else "" for pause in overall)]


def measure_slow_disk(bench: Bench) -> None:
    load = replace(part(bench, 12), keys=bench.scaled(KEYS // 100))
    for title, place in ("no node", None), ("a follower", 1), ("the leader", 0):
        with bench.apart() as own:
            slowed = [*slow_syncs(own.site.directory, 0), *own.ours()]
            cluster = Cluster(own.site, own.ours(), overrides={} if place is None else {place: slowed})
            load.fill(cluster)
            term = cluster.term()
            set_sync_delay(own.site.directory, SLOW_SYNC_MS)
            # What a build or an earlier row has left in the page cache must not reach the disk during the load.
            os.sync()
            with witnessed(own.site.directory) as witness:
                outcome = load.run(cluster.leader())
            bench.report(SLOW_COLUMNS, title, *percentiles(outcome.latencies_ms), str(cluster.term() - term))
            bench.detail(WITNESS_COLUMNS, title, *witness_cells(outcome, witness.timer, witness.syncs))


SUITE = Suite("fixed-rate", "latency, writes and processor time at a fixed rate, beside Redis with two replicas", [
    Row("LOOPBACK", "loopback", lambda bench: compare(bench, part(bench, 1)), [generator]),
    Row("ZONES", "three zones", lambda bench: compare(in_zones(bench), part(bench, 4)), [generator]),
    Row("TMPFS", "loopback, tmpfs", measure_in_memory, [generator]),
    Row("SLOW_DISK", "one slow disk of three", measure_slow_disk, [generator]),
], seconds=210, has_peer=True, needs_disk=True)
