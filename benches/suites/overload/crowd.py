"""Many connections that send one command. The program `overload` of benches/fixed-rate holds them."""

import json
from typing import NamedTuple

from harness.processes import TIMEOUT_S, processor_s

from .. import libraries
from ..loads import Program
from ..suite import Bench
from .services import Service


def generator() -> str:
    return str(libraries.cargo("--locked", "-p", "fixed-rate", "--bin", "overload") / "overload")


class Report(NamedTuple):
    """What happened during one order. Latency is that of a pipeline, from when it was due."""

    seconds: float
    successes: int
    errors: int
    last_error: str
    unanswered: int
    cuts: int
    p50_ms: float
    p99_ms: float
    # The longest time by which the generator itself was late to send.
    lag_ms: float

    @property
    def failures(self) -> int:
        return self.errors + self.unanswered


class Crowd:
    def __init__(self, bench: Bench, service: Service, address: str, connections: int, command: str) -> None:
        self.connections = connections
        # How often a connection was closed by the other side, in all orders so far.
        self.cuts = 0
        self.program = Program(bench.site.stack, bench.site.network.clients,
                               [*service.environment(), generator(), address, str(connections), *command.split()])
        self.connect()

    def order(self, *words: object, timeout_s: float) -> Report:
        line = " ".join(map(str, (*words, timeout_s)))
        return self.read(self.program.ask(line, timeout_s + TIMEOUT_S))

    def read(self, answer: str) -> Report:
        report = Report(**json.loads(answer))
        self.cuts += report.cuts
        if report.errors:
            print(f"  {report.errors:,} errors; the last: {report.last_error}", flush=True)
        return report

    def connect(self) -> None:
        """Waits until all have a connection. This also finds those that were cut since the last order."""
        self.order("connect", timeout_s=TIMEOUT_S)

    def saturate(self, connections: int, pipeline: int, seconds: float) -> Report:
        return self.order("saturate", connections, pipeline, seconds, timeout_s=seconds + TIMEOUT_S)

    def offer(self, pipelines: int, pipeline: int, seconds: float, timeout_s: float) -> Report:
        """Sends them evenly over `seconds`, and waits for all replies until `timeout_s` after the start."""
        return self.order("offer", pipelines, pipeline, seconds, timeout_s=timeout_s)

    def wait_for_replies(self, timeout_s: float) -> Report:
        return self.offer(0, 1, 0, timeout_s)

    def abandon(self) -> None:
        """Gives up the unanswered requests, as clients do at their timeout."""
        self.read(self.program.ask("abandon"))

    def processor_s(self) -> float:
        return processor_s(self.program.process)
