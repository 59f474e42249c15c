"""Latencies as multiples of the round trip between members, on links so slow that little else counts."""

import sys
from collections.abc import Sequence
from functools import partial
from statistics import median

from harness.deployments import LEASE_READS, Node, has_lease_reads
from harness.processes import ROOT, TIMEOUT_S, output

from ..suite import Bench, Row, Suite
from . import hand_offs, idle_waiters, latencies
from .latencies import CASES, Case

LINK_DELAY_MS = 10
# A steady load whose last third is slower than its first by this factor has no latency, but a queue.
GROWTH_MAX = 1.5
COLUMNS = ("round trips", "leader", "follower")


def count(case: Case, node: Node, seconds: float, round_trip_ms: float) -> list[float]:
    """Returns the round trips of each operation."""
    node.ask("FLUSHALL", "SYNC")
    program = ["env", f"PYTHONPATH={ROOT / 'benches'}:{ROOT / 'tests'}", sys.executable, "-B", "-m", latencies.__name__]
    arguments = [case.name, node.host.address, node.port, str(seconds), str(round_trip_ms)]
    said = output([*node.clients.prefix, *program, *arguments], timeout_s=seconds + TIMEOUT_S)
    return [float(latency_ms) / round_trip_ms for latency_ms in said.split()]


def cell(counts: Sequence[float], fewest: int) -> str:
    typical, third = median(counts), len(counts) // 3
    is_queueing = round(typical) > fewest and median(counts[-third:]) > GROWTH_MAX * median(counts[:third])
    return f"{typical:.1f}{' (growing)' if is_queueing else ''}"


def measure(case: Case, bench: Bench) -> None:
    if case.needs_lease and not has_lease_reads(bench.options.ours):
        return
    cluster = bench.delayed(LINK_DELAY_MS).cluster(*(LEASE_READS if case.needs_lease else ()))
    round_trip_ms, term = cluster.delayed_round_trip_ms(LINK_DELAY_MS), cluster.term()
    cells = [cell(count(case, node, bench.options.seconds, round_trip_ms), fewest)
             for node, fewest in zip((cluster.leader(), cluster.follower()), case.fewest, strict=True)]
    elections = cluster.term() - term
    bench.report(COLUMNS, case.title + (f" (elections: {elections})" if elections else ""), *cells)


SUITE = Suite("round-trips", "latencies in round trips between nodes, idle waiters, and the hand-offs of a write; needs root", [
    *(Row(case.name, case.title, partial(measure, case)) for case in CASES),
    Row("IDLE_WAITERS", "the processor time of one XADD beside idle consumers", idle_waiters.measure),
    Row("HAND_OFFS", "the context switches and system calls of a lone SET", hand_offs.measure),
], has_peer=True, needs_disk=True)
