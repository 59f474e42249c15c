"""Runs rows of a benchmark that each start their own clusters."""

from __future__ import annotations

import os
import shlex
import sys
import tempfile
import time
from argparse import Namespace
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import TypeVar

from harness.deployments import Cluster, Site
from harness.loads import Command, Load
from harness.network import Network
from harness.processes import Failure, unwind_on_signals
from harness.rounds import Target, turn
from harness.table import Sample

from measure import host

WARM_UP_S = 0.5

Figure = TypeVar("Figure")


class Bench:
    def __init__(self, site: Site, args: Namespace) -> None:
        self.site, self.args = site, args

    def cluster(self, groups: int, *options: str) -> Cluster:
        os.environ["HOLDFAST_BENCH_GROUPS"] = str(groups)
        return Cluster(self.site, [self.args.ours, *shlex.split(self.args.ours_args), *options])

    def scaled(self, size: int) -> int:
        return max(1, round(size * self.args.scale))

    def alternate(self, turns: Sequence[Callable[[float], Figure]]) -> list[list[Figure]]:
        """Returns the figures of each turn by round, after a warm-up. A turn takes its length in seconds."""
        for take in turns:
            take(min(WARM_UP_S, self.args.seconds))
        figures: list[list[Figure]] = [[] for _ in turns]
        order = list(zip(turns, figures))
        for _ in range(self.args.rounds):
            for take, taken in order:
                taken.append(take(self.args.seconds))
            order.reverse()
        return figures

    def samples(self, load: Load, *clusters: Cluster) -> list[list[Sample]]:
        return self.alternate([partial(turn, load, Target(f"cluster {nth}", one, one.leader))
                               for nth, one in enumerate(clusters, 1)])


def compare(what: str, figures: Iterable[float], beside: str, baseline: Iterable[float]) -> None:
    ours, base = list(figures), list(baseline)
    if not all(base):
        raise Failure("a turn is too short to measure; raise --seconds")
    ratios = [one / other for one, other in zip(ours, base)]
    print(f"  {what}: {median(ours):,.1f}; {beside}: {median(base):,.1f};",
          f"ratio {median(ratios):.3f} ({min(ratios):.3f}–{max(ratios):.3f})", flush=True)


def rate(load: Command, cluster: Cluster, seconds: float) -> float:
    """Takes a turn that leaves the data in place."""
    load.prepare(cluster, cluster.nodes[0])
    return load.run(seconds)[1]


def run(rows: Mapping[str, Callable[[Bench], None]], args: Namespace, wanted: Callable[[str], bool]) -> None:
    """Measures the wanted rows. One that fails does not stop the others."""
    if not (names := list(filter(wanted, rows))):
        sys.exit(f"bench: --only {args.only} matches none of {', '.join(rows)}")
    if min(args.rounds, args.seconds, args.scale) <= 0:
        sys.exit("bench: --rounds, --seconds and --scale must be positive")
    unwind_on_signals()
    print(f"{args.ours}, {os.cpu_count()} cores, {args.rounds} rounds of {args.seconds:g} s,",
          f"files on {host.file_system(args.data or tempfile.gettempdir())}")
    failed = []
    for name in names:
        print(name, flush=True)
        began, ticks = time.monotonic(), host.ticks()
        try:
            with tempfile.TemporaryDirectory(prefix="holdfast-bench-", dir=args.data) as place, ExitStack() as stack:
                rows[name](Bench(Site(stack, Path(place), Network()), args))
        except (Failure, OSError, RuntimeError) as failure:
            print(f"  FAILED: {failure}")
            failed.append(name)
        print(f"  took {time.monotonic() - began:.0f} s{host.warning(ticks)}", flush=True)
    if failed:
        sys.exit(f"bench: no result for {', '.join(failed)}")
