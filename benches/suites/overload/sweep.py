"""The useful rate while the offered load rises from half of a server's capacity to ten times it."""

import math
import time
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from statistics import median

from harness.processes import Failure

from ..comparisons.zones import in_zones
from ..suite import WARM_UP_S, Bench
from ..table import number
from .crowd import Crowd, Report
from .services import Service, describe_incidents, holdfast, replicated_redis

CONNECTIONS = 1000
# The first one defines normal latency.
MULTIPLES = (0.5, 1, 2, 5, 10)
# The plot has them all. The table has these, and any at which something failed.
TABULATED = (0.5, 10)
# A server refuses no request, so its backlog grows with the load. A high load is therefore offered for a shorter time,
# such that its work takes at most this many times --seconds.
WORK_MAX = 3
# Clients give up when a step has taken this many times as long as its work should, and `GRACE_S` more.
TIMEOUT_FACTOR = 1.5
GRACE_S = 1
# After a backlog, the first multiple is offered in windows of this length until one has normal latency.
WINDOW_S = 0.5
RECOVERY_MAX_S = 4
NORMAL_FACTOR = 2
# Intersecting two sets of this size takes milliseconds, and the short reply costs the proxy and the clients nothing.
MEMBERS = 30_000
MEMBERS_PER_COMMAND = 5000
COLUMNS = ("", "server", "offered", "useful rate", "p99, ms", "normal after, s", "incidents")
DETAIL_COLUMNS = (*COLUMNS[:3], "share of its peak rate", "resident peak, MiB", "generator, % of a core")


@dataclass(frozen=True)
class Workload:
    command: str
    pipeline: int
    # Enough connections to reach the capacity, but too few to overload the server while that is measured.
    saturating: int
    fill: Callable[[Service], None] | None = None

    def pipeline_at(self, multiple: float) -> int:
        """Pipelines grow with the load, so that the generator and the proxy never write more often than at capacity."""
        return self.pipeline * math.ceil(multiple) if self.pipeline > 1 else 1


def fill_sets(service: Service) -> None:
    leader = service.deployment.leader()
    for first in range(0, MEMBERS, MEMBERS_PER_COMMAND):
        for key in "left", "right":
            leader.ask("SADD", key, *(f"member:{n}" for n in range(first, first + MEMBERS_PER_COMMAND)))


CHEAP = Workload("SET key:{n} 0123456789abcdef", pipeline=16, saturating=250)
COSTLY = Workload("SINTERCARD 2 left right", pipeline=1, saturating=8, fill=fill_sets)


@dataclass(frozen=True)
class Step:
    """What one multiple has done in one round."""

    report: Report
    useful_rate: float
    # The multiple that defines normal latency has none.
    recovery_s: float | None
    peak_bytes: int
    incidents: Counter[str]
    generator_share: float


def summary(rounds: Sequence[Step]) -> list[str]:
    """The cells from "p99, ms" on. A median must not hide a round that has failed or recovered late."""
    recovery = ""
    if recoveries := [step.recovery_s for step in rounds if step.recovery_s is not None]:
        recovery = f"over {RECOVERY_MAX_S}" if math.inf in recoveries else f"{max(recoveries):.1f}"
    incidents = sum((step.incidents for step in rounds), Counter[str]())
    return [number(median(step.report.p99_ms for step in rounds)), recovery, describe_incidents(incidents)]


def offered_s(multiple: float, seconds: float) -> float:
    return seconds * min(1, WORK_MAX / multiple)


def is_normal(window: Report, normal: Report) -> bool:
    return (not window.failures and not window.cuts
            and window.p50_ms <= NORMAL_FACTOR * normal.p50_ms and window.p99_ms <= NORMAL_FACTOR * normal.p99_ms)


class Sweep:
    """One workload on one service."""

    def __init__(self, bench: Bench, service: Service, workload: Workload) -> None:
        self.service, self.workload, self.seconds = service, workload, bench.options.seconds
        if workload.fill:
            workload.fill(service)
        self.crowd = Crowd(bench, service, service.proxy.address, bench.scaled(CONNECTIONS), workload.command)
        self.crowd.saturate(workload.saturating, workload.pipeline, min(WARM_UP_S, self.seconds))
        saturated = self.crowd.saturate(workload.saturating, workload.pipeline, self.seconds)
        if not saturated.successes:
            raise Failure(f"{service.name} has answered no {workload.command}")
        self.capacity = saturated.successes / saturated.seconds

    def offer(self, multiple: float, seconds: float) -> Report:
        pipeline = self.workload.pipeline_at(multiple)
        pipelines = math.ceil(multiple * self.capacity * seconds / pipeline)
        report = self.crowd.offer(pipelines, pipeline, seconds, TIMEOUT_FACTOR * max(1, multiple) * seconds + GRACE_S)
        self.crowd.abandon()
        return report

    def recovery(self, normal: Report) -> float:
        """Returns the time from now until the start of the first window with normal latency."""
        began = time.monotonic()
        while (waited_s := time.monotonic() - began) < RECOVERY_MAX_S:
            if is_normal(self.offer(MULTIPLES[0], WINDOW_S), normal):
                return waited_s
        return math.inf

    def step(self, multiple: float, normal: Report | None) -> Step:
        before, seconds = self.service.counters(), offered_s(multiple, self.seconds)
        self.crowd.connect()
        cuts, generator_s = self.crowd.cuts, self.crowd.processor_s()
        report = self.offer(multiple, seconds)
        generator_s = self.crowd.processor_s() - generator_s
        recovery_s = self.recovery(normal) if normal else None
        incidents = self.service.incidents_since(before)
        self.crowd.connect()
        incidents.update({"failed requests": report.failures, "cut clients": self.crowd.cuts - cuts})
        elapsed_s = max(seconds, report.seconds)
        peak_bytes = max(node.memory_bytes("VmHWM") for node in self.service.deployment.nodes)
        print(f"  {self.service.name}, {multiple:g} × for {seconds:.1f} s: done after {elapsed_s:.1f} s; "
              f"the generator was at most {report.lag_ms:.0f} ms late", flush=True)
        return Step(report, report.successes / elapsed_s, recovery_s, peak_bytes, incidents, generator_s / elapsed_s)

    def run(self) -> list[Step]:
        first = self.step(MULTIPLES[0], None)
        return [first, *(self.step(multiple, first.report) for multiple in MULTIPLES[1:])]


class Side:
    """The sweeps of one kind of service. Each has fresh servers, which have the cores to themselves."""

    def __init__(self, zones: Bench, start: Callable[[Bench], Service], workload: Workload) -> None:
        self.zones, self.start, self.workload = zones, start, workload
        self.capacities: list[float] = []
        self.steps: dict[float, list[Step]] = {multiple: [] for multiple in MULTIPLES}

    def turn(self) -> float:
        """Returns the useful rate at the highest load."""
        with self.zones.apart() as own:
            sweep = Sweep(own, self.start(own), self.workload)
            steps = sweep.run()
        self.capacities.append(sweep.capacity)
        for multiple, step in zip(MULTIPLES, steps, strict=True):
            self.steps[multiple].append(step)
        return steps[-1].useful_rate

    def report(self, bench: Bench, name: str) -> None:
        rates = [median(step.useful_rate for step in rounds) for rounds in self.steps.values()]
        shares = [rate / max(rates) if rate else 0 for rate in rates]
        bench.results.series.setdefault(bench.row.title, {})[name] = shares
        capacity = number(median(self.capacities))
        for (multiple, rounds), rate, share in zip(self.steps.items(), rates, shares, strict=True):
            load = (self.workload.command.split()[0], name, f"{multiple:g} × {capacity}/s")
            if multiple in TABULATED or any(any(step.incidents.values()) for step in rounds):
                bench.report(COLUMNS, *load, f"{number(rate)}/s", *summary(rounds))
            bench.detail(DETAIL_COLUMNS, *load, number(share), number(max(step.peak_bytes for step in rounds) / 2**20),
                         number(100 * median(step.generator_share for step in rounds)))


def measure(workload: Workload, bench: Bench) -> None:
    zones = in_zones(bench)
    sides = {bench.peer_name: Side(zones, replicated_redis, workload), "Holdfast": Side(zones, holdfast, workload)}
    bench.rounds({name: side.turn for name, side in sides.items()})
    for name, side in sides.items():
        side.report(bench, name)
