"""Single commands from redis-benchmark, on several servers side by side."""

import re
import shlex
import threading
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from dataclasses import dataclass, replace
from functools import partial
from typing import NamedTuple

from harness.client import Client
from harness.deployments import Deployment, Node
from harness.processes import TIMEOUT_S

from .loads import CLIENTS
from .suite import Bench
from .table import middle, ratio, ratios

RANDOM = "__rand_int__"
KEY = f"key:{RANDOM}"
VALUE = "x" * 16
SET = f"SET {KEY} {VALUE}"
# Trials grow until they take this long. They warm the server up, and show how many requests fill a turn.
TRIAL_S = 0.3
POLL_S = 0.03
# The turn of the slowest side takes at most this many times --seconds.
STRETCH_MAX = 4

# Fills an empty server for a case, of which that many requests will follow.
Fill = Callable[[Node, "Case", int], object]


@dataclass(frozen=True)
class Case:
    command: str
    pipeline: int = 1
    # The range of `RANDOM`, at --scale 1.
    keys: int = 1_000_000
    clients: int = CLIENTS
    threads: int = 1
    fill: Fill | None = None
    # The command grows or consumes its data, so each turn begins on an empty server that is filled anew.
    is_fresh: bool = False

    def arguments(self, requests: int) -> list[str]:
        options = {"-c": self.clients, "-P": self.pipeline, "-n": requests, "-r": self.keys,
                   "--threads": self.threads if self.threads > 1 else 0}
        return [*(str(word) for pair in options.items() if pair[1] for word in pair), *shlex.split(self.command)]


class Costs(NamedTuple):
    rate: float
    p99_ms: float
    # Per command, over all nodes.
    processor_us: float


def strings(node: Node, case: Case, _: int) -> None:
    """Writes each key that the case can ask for."""
    node.connect().repeat(case.keys, f"'set', 'key:' .. padded, '{VALUE}'")


def repeated(count: int, arguments: str) -> Fill:
    return lambda node, *_: node.connect().repeat(count, arguments)


def to_pop(command: str, element: str) -> Fill:
    """Returns a fill that adds more elements than the requests will remove."""
    def fill(node: Node, case: Case, requests: int) -> None:
        # Members of one key come from so wide a range that they seldom repeat.
        keys = case.keys if RANDOM in command else 2_000_000_000
        adding = Case(f"{command} {' '.join([element] * 10)}", pipeline=16, keys=keys)
        node.benchmark(adding.arguments(requests * 15 // 100 + 1000), node.clients)

    return fill


@contextmanager
def counting_calls(node: Node, command: str) -> Iterator[list[tuple[float, int]]]:
    """Notes again and again the time, and how often the server has run that command."""
    samples: list[tuple[float, int]] = []
    is_over = threading.Event()

    def poll(client: Client) -> None:
        while not is_over.wait(POLL_S):
            found = re.search(rf"cmdstat_{re.escape(command.lower())}:calls=(\d+)", client.call("INFO", "commandstats"))
            samples.append((time.monotonic(), int(found[1]) if found else 0))

    with Client(node.host.address, node.port) as client, ThreadPoolExecutor(1) as pool:
        polling = pool.submit(poll, client)
        try:
            yield samples
        finally:
            is_over.set()
        polling.result()


@dataclass(frozen=True)
class Side:
    deployment: Deployment
    case: Case
    # Where the clients connect, if not to the leader.
    entry: Node | None = None
    # What else happens during each turn.
    beside: Callable[[], AbstractContextManager[object]] = nullcontext

    def prepare(self, requests: int) -> None:
        node = self.deployment.leader()
        if self.case.is_fresh:
            node.ask("FLUSHALL", "SYNC")
        if self.case.fill:
            self.case.fill(node, self.case, requests)
        self.deployment.rest()

    def turn(self, requests: int) -> Costs:
        if self.case.is_fresh:
            self.prepare(requests)
        node, before = self.entry or self.deployment.leader(), self.deployment.processor_s()
        # With several threads redis-benchmark rounds its duration up to 250 ms, so the server's count gives the rate.
        with self.beside(), ExitStack() as stack:
            samples = stack.enter_context(counting_calls(node, self.case.command.split()[0])) if self.case.threads > 1 else []
            figures = node.benchmark_row(self.case.arguments(requests), node.clients, 10 * TIMEOUT_S)
        rate = float(figures["rps"])
        if len(during := [sample for sample in samples if samples[0][1] < sample[1] < samples[-1][1]]) > 1:
            (began, first), (ended, last) = during[0], during[-1]
            rate = (last - first) / (ended - began) or rate
        self.deployment.rest()
        return Costs(rate, float(figures["p99_latency_ms"]), (self.deployment.processor_s() - before) * 1e6 / requests)

    def trial_rate(self) -> float:
        requests = self.case.clients * self.case.pipeline * 10
        if not self.case.is_fresh:
            self.prepare(requests)
        while (took_s := requests / (rate := self.turn(requests).rate)) < TRIAL_S:
            # Below a millisecond, redis-benchmark reports an infinite rate.
            requests = int(requests * min(8, 2 * TRIAL_S / max(took_s, 0.001)))
        return rate


def side_by_side(bench: Bench, sides: Mapping[str, Side]) -> dict[str, list[Costs]]:
    """All sides get as many requests as the fastest needs for a turn, so that their data grows alike."""
    sides = {name: replace(side, case=replace(side.case, keys=bench.scaled(side.case.keys)))
             for name, side in sides.items()}
    rates = [side.trial_rate() for side in sides.values()]
    requests = max(int(min(max(rates), STRETCH_MAX * min(rates)) * bench.options.seconds),
                   *(side.case.clients * side.case.pipeline for side in sides.values()))
    return bench.rounds({name: partial(side.turn, requests) for name, side in sides.items()})


def columns(baseline: str, ours: str) -> tuple[str, ...]:
    return "", baseline, ours, "ratio", "p99 ratio", "processor ratio"


def report(bench: Bench, sides: tuple[str, str], what: str, baseline: Sequence[Costs], ours: Sequence[Costs]) -> None:
    """Reports both rates, and the ratios of the second side to the first."""
    their_rates, their_p99s, their_times = zip(*baseline, strict=True)
    rates, p99s, times = zip(*ours, strict=True)
    bench.report(columns(*sides), what, middle(their_rates, "/s"), middle(rates, "/s"), ratio(rates, their_rates),
                 middle(ratios(p99s, their_p99s)), ratio(times, their_times))
