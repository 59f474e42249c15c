"""Latencies as multiples of the round trip between members, on links so slow that little else counts."""

from __future__ import annotations

import sys
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from dataclasses import replace
from statistics import median

from ..deployments import LEASE_READS, Cluster, Node, Site
from ..processes import ROOT, TIMEOUT_S, output
from . import latencies
from .latencies import Case

LINK_DELAY_MS = 10
# Syncs and processor time add a little to each count. Half a round trip would be a wait for an earlier one.
TOLERANCE = 0.4
# A steady load whose last third is slower than its first by this factor has no latency, but a queue.
GROWTH_MAX = 1.5
COLUMNS = ("round trips", "leader", "follower", "fewest")


def count(case: Case, node: Node, seconds: float, round_trip_ms: float) -> list[float]:
    """Returns the round trips of each operation."""
    node.ask("FLUSHALL", "SYNC")
    program = ["env", f"PYTHONPATH={ROOT / 'benches'}", sys.executable, "-B", "-m", latencies.__name__]
    arguments = [case.name, node.host.address, node.port, str(seconds), str(round_trip_ms)]
    said = output([*node.clients.prefix, *program, *arguments], timeout_s=seconds + TIMEOUT_S)
    return [float(latency_ms) / round_trip_ms for latency_ms in said.split()]


def cell(counts: Sequence[float], fewest: int) -> str:
    typical, third = round(median(counts), 1), len(counts) // 3
    if round(abs(typical - fewest), 1) <= TOLERANCE:
        return f"{typical}"
    is_growing = median(counts[-third:]) > GROWTH_MAX * median(counts[:third])
    return f"**{typical}** (off{', and growing' if is_growing else ''})"


def lines(cases: Sequence[Case], site: Site, command: Sequence[str], seconds: float) -> Iterator[list[str]]:
    """Yields a line for each case. Those with the lease come last, on a cluster of their own."""
    for needs_lease in sorted({case.needs_lease for case in cases}):
        with ExitStack() as stack:
            cluster = Cluster(replace(site, stack=stack), [*command, *(LEASE_READS if needs_lease else [])])
            round_trip_ms = cluster.delayed_round_trip_ms(LINK_DELAY_MS)
            for case in (case for case in cases if case.needs_lease == needs_lease):
                term, nodes = cluster.term(), (cluster.leader(), cluster.follower())
                cells = [cell(count(case, node, seconds, round_trip_ms), fewest)
                         for node, fewest in zip(nodes, case.fewest)]
                elections = cluster.term() - term
                yield [case.title + (f" (elections: {elections})" if elections else ""), *cells,
                       " / ".join(map(str, case.fewest))]
