"""Clients that share a connection, on three nodes in three zones, beside Redis with two replicas."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from statistics import median

from .. import charts, libraries
from ..deployments import LEASE_READS, has_lease_reads, primary_with_replicas
from ..loads import Get, Load, Program, Sample, Set, noting_elections, turn
from ..suite import Bench, Row, Suite
from ..table import Goal, Tables, middle, ratios, spread

TASKS = 64
LINK_DELAY_MS = 1
SYNC_DELAY_MS = 1
PEER, WAITING_PEER, OURS = "Redis", "with WAITAOF", "Holdfast"
COLUMNS = ("", "through", PEER, WAITING_PEER, OURS, "÷ Redis", "spread", "goal", "aim", "÷ WAITAOF", "µs, Redis",
           "µs, Holdfast")
LOOPBACK = "on loopback"
CHART = "zones.png"


@dataclass(frozen=True)
class Work:
    # The command of a program of `clients/`, or a load that runs without any delay.
    load: Callable[[], Load | list[str]]
    # The required and the wanted ratio to Redis, by the node to which the clients connect.
    goals: dict[str, tuple[float, float]]
    has_waitaof: bool = True
    needs_lease: bool = False


def in_zones(bench: Bench) -> Bench:
    return bench.delayed(LINK_DELAY_MS, SYNC_DELAY_MS)


def take_turns(work: Work, bench: Bench) -> dict[str, list[Sample]]:
    load = work.load()
    if isinstance(load, list):
        bench = in_zones(bench)
    peer = primary_with_replicas(bench.site, bench.peer())
    ours = bench.cluster(*(LEASE_READS if work.needs_lease else ()))
    if not isinstance(load, list):
        return bench.alternate({PEER: partial(turn, load, peer, peer.leader),
                                **{through: partial(turn, load, ours, getattr(ours, through)) for through in work.goals}})
    ours.delayed_round_trip_ms(LINK_DELAY_MS)
    program = Program(bench.site.stack, bench.site.network.clients, load)
    turns = {PEER: partial(turn, program, peer, peer.leader)}
    if work.has_waitaof:
        turns[WAITING_PEER] = partial(turn, program.in_variant("waitaof"), peer, peer.leader)
    for through in work.goals:
        turns[through] = partial(turn, program.in_variant("native"), ours, getattr(ours, through))
    return bench.alternate(turns)


def measure(work: Work, bench: Bench) -> None:
    if work.needs_lease and not has_lease_reads(bench.options.ours):
        return
    samples = take_turns(work, bench)
    rates = {side: [sample.rate for sample in taken] for side, taken in samples.items()}
    for through, (least, aim) in work.goals.items():
        each, goal, waiting = ratios(rates[through], rates[PEER]), Goal(least), rates.get(WAITING_PEER)
        bench.report(COLUMNS, bench.row.title, noting_elections(through, samples[through]),
                     *(middle(side, "/s") if side else "" for side in (rates[PEER], waiting, rates[through])),
                     bench.judged(median(each), goal), spread(each), str(goal), str(aim),
                     middle(ratios(rates[through], waiting)) if waiting else "",
                     *(middle(sample.processor_us for sample in samples[side]) for side in (PEER, through)))


def illustrate(tables: Tables, directory: Path) -> str:
    sides = ["Redis", "Redis with WAITAOF", "Holdfast, leader", "Holdfast, follower"]
    panels: dict[str, dict[str, float]] = {}
    for title, through, *cells in tables[COLUMNS]:
        if not title.startswith(LOOPBACK):
            rates = zip([*sides[:2], f"{OURS}, {through.split()[0]}"], cells)
            panels.setdefault(title.replace("`", ""), {}).update(
                (side, float(cell.removesuffix("/s").replace(",", ""))) for side, cell in rates if cell)
    charts.draw("bars", directory / CHART, panels=panels, sides=sides,
                title="Three nodes in three zones: operations per second, each load on its own scale")
    return f"![Operations per second in three zones. The table below has the figures.]({CHART})"


def shared(work: str, tasks: int = TASKS) -> Callable[[], list[str]]:
    return partial(libraries.node, "shared.js", work, str(tasks))


def row(name: str, title: str, work: Work) -> Row:
    return Row(name, title, partial(measure, work), [work.load])


def on_loopback(name: str, title: str, load: Callable[[], Load], least: tuple[float, float], aim: float) -> Row:
    goals = {"leader": (least[0], aim), "follower": (least[1], aim)}
    return row(f"LOOPBACK_{name}", f"{LOOPBACK}: {title}", Work(load, goals))


SUITE = Suite("zones", "tasks that share a connection, in three zones, beside Redis with and without WAITAOF; needs root", [
    row("RATE_LIMITER", "a rate limiter", Work(shared("rateLimiter"), {"leader": (0.65, 1.2), "follower": (0.5, 1.0)})),
    row("SET_PUBLISH", "SET and PUBLISH", Work(shared("setAndPublish"), {"leader": (0.45, 1.0), "follower": (0.3, 0.7)})),
    row("LOCK", "a native lock, beside `SET NX` and a script",
        Work(shared("lock"), {"leader": (0.65, 1.4), "follower": (0.45, 0.9)})),
    row("BULLMQ_C50", "BullMQ, concurrency 50",
        Work(partial(libraries.node, "bullmq.js", "1", "50"), {"leader": (0.9, 1.2), "follower": (0.7, 1.0)})),
    row("GET", "GET", Work(shared("get"), {"leader": (0.35, 0.55), "follower": (0.3, 0.55)}, has_waitaof=False)),
    row("GET_LEASE", "GET by one task, with the lease",
        Work(shared("get", tasks=1), {"leader": (0.6, 1.0)}, has_waitaof=False, needs_lease=True)),
    on_loopback("SET_1", "SET by 1 client", partial(Set, 16, 100_000, clients=1), (0.7, 0.5), 0.9),
    on_loopback("SET_50", "SET by 50 clients", partial(Set, 16, 100_000), (0.9, 0.7), 1.2),
    on_loopback("SET_P16", "SET by 50 clients, pipeline 16", partial(Set, 16, 100_000, pipeline=16), (1.0, 0.85), 1.5),
    on_loopback("GET_50", "GET by 50 clients", partial(Get, 16, 10_000), (0.85, 0.75), 1.0),
    on_loopback("SET_16K", "SET of 16 kB by 50 clients", partial(Set, 16 << 10, 1_000), (0.6, 0.5), 1.0),
], has_peer=True, needs_disk=True, illustrate=illustrate, illustration_needs=[charts.install])
