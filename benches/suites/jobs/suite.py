"""Counts the jobs that busy workers lose and repeat when their node fails, and measures what `redeliver-keys` costs them."""

from __future__ import annotations

import random
import time
from collections import Counter
from collections.abc import Callable, Sequence
from functools import partial
from statistics import geometric_mean, stdev
from typing import NamedTuple

from harness.deployments import Node
from harness.processes import Failure, wait_until
from harness.production import ProductionCluster

from ..comparisons.zones import in_zones
from ..suite import Bench, Row, Suite
from ..table import middle, ratios
from . import events
from .queues import CELERY, JOB_S, SIDEKIQ, WORKERS, Library, Queue, install

PATTERNS = ("queue:*", "celery*")
COLUMNS = ("", "event", "times", "`redeliver-keys`", "jobs", "lost", "ran again")
# Turns are short, so that both turns of a pair meet the same speed of the machine.
TURN_JOBS = 400
PAIRS_PER_ROUND = 8


class Scenario(NamedTuple):
    title: str
    event: Callable[[ProductionCluster, Node], None]
    per_round: int = 1
    is_at_leader: bool = True
    is_fault: bool = True


SCENARIOS = {
    "KILL": Scenario("the leader is killed", events.kill, per_round=2),
    "HANG_KILL": Scenario("the leader hangs, and dies", events.hang_and_die),
    "FORMER": Scenario("a former leader is killed", events.kill, is_at_leader=False),
    "HANG": Scenario("the leader hangs, and returns", events.hang),
    "CUT": Scenario("the leader is cut off, and returns", events.cut),
    "RESTART": Scenario("a rolling restart", events.restart_all, is_fault=False),
    "TRANSFER": Scenario("a transfer of leadership", events.transfer, is_fault=False),
}


def disturb(queue: Queue, scenario: Scenario) -> None:
    """Lets the event hit the node with most workers in the middle of a backlog."""
    cluster, node = queue.cluster, queue.wait_until_idle()
    events.make_leader(cluster, node)
    if not scenario.is_at_leader:
        events.make_leader(cluster, cluster.follower())
    before = queue.run_count()
    queue.add(queue.library.backlog)
    queue.wait_until("the workers are busy", lambda: queue.run_count() > before + WORKERS)
    time.sleep(random.uniform(0, 2 * JOB_S))
    if queue.run_count() > before + queue.library.backlog - WORKERS:
        raise Failure("the backlog was gone before the event")
    scenario.event(cluster, node)
    cluster.wait_until_caught_up()
    queue.proxy.wait_until_ready()


def count(library: Library, scenario: Scenario, patterns: Sequence[str], bench: Bench) -> None:
    queue = Queue(in_zones(bench), library, patterns)
    times = bench.options.rounds * scenario.per_round
    for _ in range(times):
        disturb(queue, scenario)
    queue.wait_until_idle()
    queue.drain()
    runs = Counter(run.job for run in queue.runs())
    lost = [job for job in range(queue.added) if not runs[job]]
    repeated = [job for job in runs if runs[job] > 1]
    bench.report(COLUMNS, library.name, scenario.title, str(times), "set" if patterns else "empty",
                 f"{queue.added:,}", f"{len(lost):,}", f"{len(repeated):,}")
    if patterns and lost:
        raise Failure(f"these jobs never ran: {lost}")
    if repeated and not scenario.is_fault:
        raise Failure(f"these jobs ran again without a fault: {repeated}")


def turn_ms(queue: Queue, leader: Node, patterns: Sequence[str]) -> float:
    """Returns the time from the end of a backlog's first job to the end of its last."""
    leader.ask("CONFIG", "SET", "redeliver-keys", " ".join(patterns))
    wait_until("the setting is in force", lambda: leader.info("stats")["redelivery"] == ("on" if patterns else "off"))
    queue.add(TURN_JOBS)
    queue.wait_until("all jobs have run", lambda: queue.run_count() >= queue.added)
    ends_s = [run.end_s for run in queue.runs()[-TURN_JOBS:]]
    return 1000 * (max(ends_s) - min(ends_s))


def compare_times(bench: Bench) -> None:
    queue = Queue(in_zones(bench), SIDEKIQ, PATTERNS)
    leader = queue.wait_until_idle()
    events.make_leader(queue.cluster, leader)
    # The first turn only warms up.
    turn_ms(queue, leader, PATTERNS)
    without: list[float] = []
    covered: list[float] = []
    sides: list[tuple[Sequence[str], list[float]]] = [((), without), (PATTERNS, covered)]
    with queue.cluster.without_elections():
        for _ in range(bench.options.rounds * PAIRS_PER_ROUND):
            for patterns, times_ms in sides:
                times_ms.append(turn_ms(queue, leader, patterns))
            sides.reverse()
    pairs = ratios(covered, without)
    bench.report(("", "pairs of turns", "empty", "set", "mean ratio ± standard error"), bench.row.title, str(len(pairs)),
                 middle(without), middle(covered), f"{geometric_mean(pairs):.3f} ± {stdev(pairs) / len(pairs) ** 0.5:.3f}")


def rows(library: Library) -> list[Row]:
    cases = [*((name, scenario, PATTERNS) for name, scenario in SCENARIOS.items()), ("WITHOUT", SCENARIOS["KILL"], ())]
    return [Row(f"{library.name.upper()}_{name}", scenario.title + ("" if patterns else ", without redeliver-keys"),
                partial(count, library, scenario, patterns), [install]) for name, scenario, patterns in cases]


SUITE = Suite("jobs", "the jobs that Sidekiq and Celery lose and repeat when nodes fail; needs root", [
    *rows(SIDEKIQ), *rows(CELERY), Row("TIME", f"{TURN_JOBS} jobs of Sidekiq, ms", compare_times, [install]),
], is_timed=False, needs_disk=True)
