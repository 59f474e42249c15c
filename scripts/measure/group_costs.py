"""scripts/bench --group-costs: what several Raft groups cost an application, beside one group.

A row starts its own clusters of three nodes, which take turns. The first node leads all groups and has the clients.
"""

from __future__ import annotations

import os
import shlex
import sys
import tempfile
import time
from argparse import Namespace
from collections.abc import Callable, Iterable, Sequence
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from statistics import median
from typing import TypeVar

from apps import libraries
from apps.deployments import Cluster, Site
from apps.loads import Command, Load, Program, Set
from apps.network import Network
from apps.processes import Failure, unwind_on_signals
from apps.rounds import Target, turn
from apps.table import Sample

from measure import host
from measure.groups import took_ms
from measure.leases import PERIOD_S, Leases
from measure.servers import Conn

KEYS = 100_000
VALUE_BYTES = 16
LONG_LIST = 300_000
LEASES = 100_000
WARM_UP_S = 0.5

Figure = TypeVar("Figure")


class Bench:
    def __init__(self, site: Site, args: Namespace) -> None:
        self.site, self.args = site, args

    def cluster(self, groups: int) -> Cluster:
        os.environ["HOLDFAST_BENCH_GROUPS"] = str(groups)
        return Cluster(self.site, [self.args.ours, *shlex.split(self.args.ours_args)])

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


def measure_set(bench: Bench) -> None:
    one, three = bench.samples(Set(VALUE_BYTES, KEYS), bench.cluster(1), bench.cluster(3))
    compare("processor µs of all nodes per SET, three groups", (sample.processor_us for sample in three),
            "one group", (sample.processor_us for sample in one))
    compare("SET/s, three groups", (sample.rate for sample in three), "one group", (sample.rate for sample in one))


def measure_mset(bench: Bench) -> None:
    load = Command(["MSET", *["key:__rand_int__", "x" * VALUE_BYTES] * 10], KEYS, pipeline=1)
    one, eight = bench.alternate([partial(rate, load, bench.cluster(groups)) for groups in (1, 8)])
    compare("MSET/s of ten keys, eight groups", eight, "one group", one)


def compare_bullmq(bench: Bench, what: str, cluster: Cluster) -> None:
    load = Program(bench.site.stack, bench.site.network.clients, libraries.node("bullmq.js", "16", "1"))
    one, several = bench.samples(load, bench.cluster(1), cluster)
    compare(f"jobs/s, {what}", (sample.rate for sample in several), "one group", (sample.rate for sample in one))


def measure_colocated(bench: Bench) -> None:
    cluster = bench.cluster(8)
    cluster.leader().ask("RAFT.CLUSTER", "COLOCATE", "bull:")
    compare_bullmq(bench, "eight groups with COLOCATE", cluster)


def measure_bullmq(bench: Bench) -> None:
    compare_bullmq(bench, "eight groups", bench.cluster(8))


def move_us(client: Conn, seconds: float) -> tuple[float, float]:
    """Returns the median times from the long list and from the short one. Of eight groups, `c` is in another than they."""
    times_ms: dict[str, list[float]] = {"{a}long": [], "{a}short": []}
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        for source, taken in times_ms.items():
            client.one("RPUSH", source, "job")
            taken.append(took_ms(client.one, "LMOVE", source, "c", "LEFT", "RIGHT"))
            client.one("DEL", "c")
    long, short = (median(taken) * 1000 for taken in times_ms.values())
    return long, short


def measure_lmove(bench: Bench) -> None:
    length = bench.scaled(LONG_LIST)
    clients = [Conn(int(bench.cluster(groups).leader().port)) for groups in (1, 8)]
    for client in clients:
        client.many("RPUSH", "{a}long", [("job",)] * length)
    figures = bench.alternate([partial(move_us, client) for client in clients])
    for name, rounds in zip(("one group", "across groups"), figures):
        long, short = zip(*rounds)
        compare(f"µs per LMOVE from {length:,} elements, {name}", long, "from one element", short)


def measure_leases(bench: Bench) -> None:
    count, load = bench.scaled(LEASES), Set(VALUE_BYTES, KEYS)

    def rate_beside(leases: Leases, cluster: Cluster, seconds: float) -> float:
        with leases.renewing():
            return rate(load, cluster, seconds)

    turns: list[Callable[[float], float]] = []
    held: dict[str, Leases] = {}
    for name, groups in (("one group", 1), ("eight groups", 8)):
        cluster = bench.cluster(groups)
        held[name] = Leases(int(cluster.leader().port), count)
        turns += [partial(rate, load, bench.cluster(groups)), partial(rate_beside, held[name], cluster)]
    rates = bench.alternate(turns)
    for (name, leases), without, beside in zip(held.items(), rates[::2], rates[1::2]):
        compare(f"SET/s beside {count:,} leases, {name}", beside, "without leases", without)
        print(f"  renewals/s, {name}: {median(leases.rates[-len(beside):]):,.0f} of {count / PERIOD_S:,.0f}")


ROWS = {"SET": measure_set, "MSET": measure_mset, "BULLMQ_COLOCATED": measure_colocated, "BULLMQ": measure_bullmq,
        "LMOVE": measure_lmove, "LEASES": measure_leases}


def run(args: Namespace, wanted: Callable[[str], bool]) -> None:
    """Measures the wanted rows. One that fails does not stop the others."""
    if not (names := list(filter(wanted, ROWS))):
        sys.exit(f"bench: --only {args.only} matches none of {', '.join(ROWS)}")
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
                ROWS[name](Bench(Site(stack, Path(place), Network()), args))
        except (Failure, OSError, RuntimeError) as failure:
            print(f"  FAILED: {failure}")
            failed.append(name)
        print(f"  took {time.monotonic() - began:.0f} s{host.warning(ticks)}", flush=True)
    if failed:
        sys.exit(f"bench: no result for {', '.join(failed)}")
