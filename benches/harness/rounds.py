"""The rows of scripts/bench --apps, and the rounds in which they are measured."""

from __future__ import annotations

import json
import shlex
import sys
import tempfile
import time
from argparse import Namespace
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from pathlib import Path

from measure import host

from . import libraries, network
from .deployments import Cluster, Deployment, Node, Site, one_server, primary_with_replicas
from .loads import Get, Load, Program, Set
from .processes import Failure, unwind_on_signals
from .table import Comparison, Sample, markdown

WARM_UP_S = 1.0
PEER = "Redis"


@dataclass(frozen=True)
class Row:
    name: str
    title: str
    # A load, or the command of a program that makes it.
    load: Callable[[], Load | list[str]]
    nodes: int = network.NODES


ROWS = (
    Row("BULLMQ", "BullMQ, 16 workers", lambda: libraries.node("bullmq.js", "16", "1")),
    Row("BULLMQ_C50", "BullMQ, one worker with concurrency 50", lambda: libraries.node("bullmq.js", "1", "50")),
    Row("CELERY", "Celery", lambda: libraries.python("celery_tasks.py")),
    Row("REDISSON", "Redisson's lock", lambda: libraries.java("RedissonLock.java")),
    Row("LOCK_SCRIPT", "a lock script, 50 clients", lambda: libraries.node("lock_script.js")),
    Row("SET_P1", "SET, 50 clients", lambda: Set(16, keys=100_000)),
    Row("SET_P16", "SET, pipeline 16", lambda: Set(16, keys=100_000, pipeline=16)),
    Row("SET_16K", "SET of 16 kB", lambda: Set(16 * 1024, keys=1000)),
    Row("GET", "GET, 50 clients", lambda: Get(16, keys=10_000)),
    Row("ONE_BULLMQ", "BullMQ, 16 workers", lambda: libraries.node("bullmq.js", "16", "1"), nodes=1),
)


@dataclass(frozen=True)
class Target:
    """A deployment, and the choice of the node to which the clients connect."""

    name: str
    deployment: Deployment
    node: Callable[[], Node]


def start_targets(site: Site, row: Row, args: Namespace) -> list[Target]:
    """Starts fresh servers, so that a row does not depend on the rows before it."""
    command = [args.ours, *shlex.split(args.ours_args)]
    if row.nodes == 1:
        peer, ours = one_server(site, [args.against]), one_server(site, command)
        return [Target(PEER, peer, peer.leader), Target("one server", ours, ours.leader)]
    peer, ours = primary_with_replicas(site, [args.against]), Cluster(site, command)
    if args.delay:
        ours.delayed_round_trip_ms(args.delay)
    return [Target(PEER, peer, peer.leader), Target("leader", ours, ours.leader),
            Target("follower", ours, ours.follower)]


def turn(load: Load, target: Target, seconds: float) -> Sample:
    deployment = target.deployment
    try:
        term, node = deployment.term(), target.node()
        load.prepare(deployment, node)
        deployment.settle()
        before = deployment.usage()
        operations, rate = load.run(seconds)
        deployment.settle()
        processor_s, disk_bytes = (now - then for now, then in zip(deployment.usage(), before))
        load.check()
        elections = deployment.term() - term
        node.ask("FLUSHALL", "SYNC")
    except Failure as failure:
        for each in deployment.nodes:
            each.require_running()
        raise Failure(f"{target.name}: {failure}") from None
    return Sample(rate, processor_s * 1e6 / operations, disk_bytes / operations, elections)


def take_turns(sides: Sequence[tuple[Load, Target]], args: Namespace) -> dict[str, list[Sample]]:
    """Returns the samples of each target by its name, one for each round."""
    for load, target in sides:
        turn(load, target, min(WARM_UP_S, args.seconds))
    samples: dict[str, list[Sample]] = {target.name: [] for _, target in sides}
    for number in range(args.rounds):
        began, first = host.ticks(), number % len(sides)
        for load, target in (*sides[first:], *sides[:first]):
            samples[target.name].append(turn(load, target, args.seconds))
        figures = "; ".join(f"{name} {taken[-1]}" for name, taken in samples.items())
        print(f"  {number + 1}/{args.rounds}: {figures}{host.warning(began)}", flush=True)
    return samples


def measure(row: Row, load: Load, targets: Sequence[Target], args: Namespace) -> list[Comparison]:
    samples = take_turns([(load, target) for target in targets], args)
    peer = samples.pop(PEER)
    return [Comparison(row.name, row.title, name, peer, ours) for name, ours in samples.items()]


def compare(rows: Sequence[Row], args: Namespace, results: list[Comparison]) -> None:
    # A library that cannot be installed shows before anything is measured.
    loads = [row.load() for row in rows]
    began = time.monotonic()
    with ExitStack() as shared:
        scratch = Path(shared.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-bench-", dir=args.data)))
        hosts = network.delayed(shared, scratch, args.delay) if args.delay else network.Network()
        for number, (row, load) in enumerate(zip(rows, loads), 1):
            print(f"{row.name} (row {number} of {len(rows)}, after {time.monotonic() - began:.0f} s)", flush=True)
            with ExitStack() as stack:
                directory = Path(stack.enter_context(tempfile.TemporaryDirectory(dir=scratch)))
                targets = start_targets(Site(stack, directory, hosts), row, args)
                ready = Program(stack, hosts.clients, load) if isinstance(load, list) else load
                results += measure(row, ready, targets, args)


def check_options(args: Namespace) -> None:
    """Refuses options that give no valid result."""
    if args.rounds < 1 or args.seconds <= 0 or not 0 <= args.delay <= 1000:
        raise Failure("--rounds and --seconds must be positive, and --delay between 0 and 1000")
    data = args.data or tempfile.gettempdir()
    if not Path(data).is_dir() or host.file_system(data).startswith(("tmpfs", "ramfs")):
        raise Failure(f"{data} is no directory on a disk, so nothing would be synced; give --data DIRECTORY")


def choose(args: Namespace, wanted: Callable[[str], bool]) -> list[Row]:
    rows = [row for row in ROWS if wanted(row.name) and (row.nodes > 1 or not args.delay)]
    if not rows:
        raise Failure(f"--only {args.only} matches no row; see --apps --list")
    check_options(args)
    return rows


def show_rows() -> None:
    for row in ROWS:
        print(f"{row.name:14}{row.title}{', on one server' if row.nodes == 1 else ''}")


def run(args: Namespace, wanted: Callable[[str], bool], about: str) -> None:
    """Prints the table. After a failure or an interruption it has the rows that were finished."""
    unwind_on_signals()
    results: list[Comparison] = []
    try:
        compare(choose(args, wanted), args, results)
    except Failure as failure:
        sys.exit(f"bench: {failure}")
    finally:
        if results:
            delay = f"; {args.delay} ms each way between the nodes" if args.delay else ""
            print(f"\n{about}{delay}\n\n{markdown(results)}", flush=True)
            if args.json:
                Path(args.json).write_text(json.dumps([asdict(result) for result in results], indent=1))
