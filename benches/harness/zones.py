"""scripts/bench --zones: clients that share a connection, on three nodes in three zones, beside Redis."""

from __future__ import annotations

import json
import shlex
import sys
import tempfile
import time
from argparse import Namespace
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from pathlib import Path
from statistics import median

from . import libraries
from .deployments import LEASE_READS, Cluster, Site, has_lease_reads, primary_with_replicas, slow_syncs
from .loads import Load, Program, Set
from .network import Network, delayed
from .processes import Failure, unwind_on_signals
from .rounds import PEER, Target, check_options, take_turns
from .table import Sample, grid

TASKS = 64
LINK_DELAY_MS = 1
SYNC_DELAY_MS = 1
WAITING_PEER = "Redis with WAITAOF"
COLUMNS = ("", "through", "Redis", "with WAITAOF", "Holdfast", "÷ Redis", "spread", "at least", "aim", "÷ WAITAOF",
           "µs, Redis", "µs, Holdfast")


@dataclass(frozen=True)
class Goal:
    """The ratios to Redis that are required and wanted through one node."""

    least: float
    aim: float


@dataclass(frozen=True)
class Row:
    name: str
    title: str
    # A load, or the command of a program that makes it.
    load: Callable[[], Load | list[str]]
    leader: Goal
    follower: Goal | None = None
    has_waitaof: bool = True
    needs_lease: bool = False
    is_on_loopback: bool = False


def shared(work: str, tasks: int = TASKS) -> Callable[[], list[str]]:
    return lambda: libraries.node("shared.js", work, str(tasks))


ROWS = (
    Row("RATE_LIMITER", "a rate limiter", shared("rateLimiter"), Goal(0.6, 1.2), Goal(0.4, 1.0)),
    Row("SET_PUBLISH", "SET and PUBLISH", shared("setAndPublish"), Goal(0.45, 1.0), Goal(0.3, 0.7)),
    Row("LOCK", "a native lock, beside `SET NX` and a script", shared("lock"), Goal(0.7, 1.4), Goal(0.45, 0.9)),
    Row("GET", "GET", shared("get"), Goal(0.35, 0.55), Goal(0.3, 0.55), has_waitaof=False),
    Row("GET_LEASE", "GET by one task, with the lease", shared("get", tasks=1), Goal(0.6, 1.0),
        has_waitaof=False, needs_lease=True),
    Row("BULLMQ_C50", "BullMQ, concurrency 50", lambda: libraries.node("bullmq.js", "1", "50"),
        Goal(0.9, 1.2), Goal(0.8, 1.0)),
    Row("LOOPBACK_SET_1", "on loopback: SET by 1 client", lambda: Set(16, keys=100_000, clients=1), Goal(0.65, 1.0),
        has_waitaof=False, is_on_loopback=True),
    Row("LOOPBACK_SET_50", "on loopback: SET by 50 clients", lambda: Set(16, keys=100_000), Goal(0.85, 1.2),
        has_waitaof=False, is_on_loopback=True),
)


def ratios(ours: Sequence[Sample], peer: Sequence[Sample]) -> list[float]:
    return [mine.rate / theirs.rate for mine, theirs in zip(ours, peer)]


def lines(row: Row, samples: dict[str, list[Sample]]) -> Iterator[list[str]]:
    """Yields the cells for the leader and the follower. A ratio below the required one is marked."""
    peer, waiting = samples[PEER], samples.get(WAITING_PEER, [])
    for through, goal in ("leader", row.leader), ("follower", row.follower):
        if not goal:
            continue
        ours = samples[through]
        each, elections = ratios(ours, peer), sum(sample.elections for sample in ours)
        ratio = round(median(each), 2)
        yield [row.title, through + (f" (elections: {elections})" if elections else ""),
               *(f"{median(s.rate for s in side):,.0f}/s" if side else "" for side in (peer, waiting, ours)),
               f"**{ratio:.2f}** (below)" if ratio < goal.least else f"{ratio:.2f}",
               f"{min(each):.2f}–{max(each):.2f}", f"{goal.least}", f"{goal.aim}",
               f"{median(ratios(ours, waiting)):.2f}" if waiting else "",
               *(f"{median(s.processor_us for s in side):,.0f}" for side in (peer, ours))]


def start_sides(row: Row, load: Load | list[str], site: Site, args: Namespace) -> list[tuple[Load, Target]]:
    """Starts fresh servers, and returns what takes turns."""
    disk = [] if row.is_on_loopback else slow_syncs(site.directory, SYNC_DELAY_MS)
    peer = primary_with_replicas(site, [*disk, args.against])
    ours = Cluster(site, [*disk, args.ours, *shlex.split(args.ours_args), *(LEASE_READS if row.needs_lease else [])])
    if not row.is_on_loopback:
        ours.delayed_round_trip_ms(LINK_DELAY_MS)
    plain = Program(site.stack, site.network.clients, load) if isinstance(load, list) else load
    native = plain.in_variant("native") if isinstance(plain, Program) else plain
    sides = [(plain, Target(PEER, peer, peer.leader)), (native, Target("leader", ours, ours.leader))]
    if row.has_waitaof:
        assert isinstance(plain, Program)
        sides.append((plain.in_variant("waitaof"), Target(WAITING_PEER, peer, peer.leader)))
    if row.follower:
        sides.append((native, Target("follower", ours, ours.follower)))
    return sides


def compare(rows: Sequence[Row], args: Namespace, results: dict[Row, dict[str, list[Sample]]]) -> None:
    # A library that cannot be installed shows before anything is measured.
    loads = [row.load() for row in rows]
    began = time.monotonic()
    with ExitStack() as outer:
        scratch = Path(outer.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-bench-", dir=args.data)))
        zones = Network() if all(row.is_on_loopback for row in rows) else delayed(outer, scratch, LINK_DELAY_MS)
        for number, (row, load) in enumerate(zip(rows, loads), 1):
            print(f"{row.name} (row {number} of {len(rows)}, after {time.monotonic() - began:.0f} s)", flush=True)
            with ExitStack() as stack:
                directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=scratch)))
                site = Site(stack, directory, Network() if row.is_on_loopback else zones)
                results[row] = take_turns(start_sides(row, load, site, args), args)


def choose(args: Namespace, wanted: Callable[[str], bool]) -> list[Row]:
    rows = [row for row in ROWS if wanted(row.name)]
    if not rows:
        raise Failure(f"--only {args.only} matches no row; see --zones --list")
    check_options(args)
    return [row for row in rows if not row.needs_lease or has_lease_reads(args.ours)]


def show_rows() -> None:
    for row in ROWS:
        print(f"{row.name:17}{row.title}")


def run(args: Namespace, wanted: Callable[[str], bool], about: str) -> None:
    """Prints the table. After a failure or an interruption it has the rows that were finished."""
    unwind_on_signals()
    results: dict[Row, dict[str, list[Sample]]] = {}
    try:
        compare(choose(args, wanted), args, results)
    except Failure as failure:
        sys.exit(f"bench: {failure}")
    finally:
        if results:
            table = grid(COLUMNS, (line for row, samples in results.items() for line in lines(row, samples)))
            print(f"\n{about}; zones: {LINK_DELAY_MS} ms each way, syncs {SYNC_DELAY_MS} ms longer\n\n{table}", flush=True)
            if args.json:
                by_name = {row.name: samples for row, samples in results.items()}
                Path(args.json).write_text(json.dumps(by_name, default=asdict, indent=1))
