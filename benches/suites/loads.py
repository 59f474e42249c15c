"""The loads whose results are checked. A turn of one is `prepare`, `run` and `check`, and only `run` is measured."""

import copy
import math
import subprocess
from collections.abc import Callable, Sequence
from contextlib import ExitStack, suppress
from typing import NamedTuple, Protocol

from harness.deployments import Deployment, Node
from harness.network import Host
from harness.processes import TIMEOUT_S, Failure, next_line, started

CLIENTS = 50
# Writes every key that redis-benchmark can ask for.
FILL = "for n = 0, ARGV[1] - 1 do redis.call('set', string.format('key:%012d', n), ARGV[2]) end"


class Load(Protocol):
    def prepare(self, deployment: Deployment, node: Node) -> None:
        """Gets ready to work through `node`. The deployment is empty."""

    def run(self, seconds: float) -> tuple[int, float]:
        """Works for about that long. Returns the number of operations and their rate."""

    def check(self) -> None:
        """Raises `Failure` if the result is wrong."""


class Program:
    """A program of `clients/`. One process serves all turns, so every server meets equally warm code.

    It answers each line of its input with one line, and ends when something is wrong:
    `prepare HOST PORT [VARIANT]` with `ok`, `run SECONDS` with `OPERATIONS SECONDS`, and `check` with `ok`.
    """

    def __init__(self, stack: ExitStack, host: Host, command: Sequence[str]) -> None:
        self.process = stack.enter_context(
            started([*host.prefix, *command], stdin=subprocess.PIPE, stdout=subprocess.PIPE))
        self.variant = ""

    def in_variant(self, variant: str) -> Program:
        """Returns a load of the same process, for turns in a variant that `clients/turns.js` names."""
        other = copy.copy(self)
        other.variant = variant
        return other

    def ask(self, line: str, timeout_s: float = TIMEOUT_S) -> str:
        assert self.process.stdin
        with suppress(BrokenPipeError):
            print(line, file=self.process.stdin, flush=True)
        return next_line(self.process, line, timeout_s)

    def confirm(self, line: str) -> None:
        if (answer := self.ask(line)) != "ok":
            raise Failure(f"the client answered '{line}' with '{answer}'")

    def prepare(self, deployment: Deployment, node: Node) -> None:
        self.confirm(f"prepare {node.host.address} {node.port} {self.variant}".strip())

    def run(self, seconds: float) -> tuple[int, float]:
        operations, elapsed_s = self.ask(f"run {seconds}", seconds + TIMEOUT_S).split()
        return int(operations), int(operations) / float(elapsed_s)

    def check(self) -> None:
        self.confirm("check")


class Command:
    """One command from redis-benchmark, on random keys.

    Only a run of a given length has an exact count, so the length follows from the node's previous rate.
    """

    def __init__(self, words: Sequence[str], keys: int, pipeline: int, clients: int = CLIENTS) -> None:
        self.words, self.keys, self.pipeline, self.clients = words, keys, pipeline, clients
        self.rates: dict[Node, float] = {}
        self.requests = 0

    def prepare(self, deployment: Deployment, node: Node) -> None:
        self.deployment, self.node = deployment, node

    def run(self, seconds: float) -> tuple[int, float]:
        in_flight = self.clients * self.pipeline
        # The first run only warms up. It assumes a round trip of 10 ms.
        rate = self.rates.get(self.node, in_flight * 100)
        self.requests = math.ceil(rate * seconds / in_flight) * in_flight
        options = ["-c", self.clients, "-P", self.pipeline, "-r", self.keys, "-n", self.requests]
        rate = self.node.benchmark([*map(str, options), *self.words], self.node.clients, 10 * seconds + TIMEOUT_S)
        self.rates[self.node] = rate
        return self.requests, rate


class Set(Command):
    def __init__(self, value_bytes: int, keys: int, pipeline: int = 1, clients: int = CLIENTS) -> None:
        self.value = "x" * value_bytes
        super().__init__(["SET", "key:__rand_int__", self.value], keys, pipeline, clients)

    def check(self) -> None:
        counts = [int(node.ask("DBSIZE")) for node in self.deployment.nodes]
        # The number of distinct keys among random draws. Its variance is below both the hit and the missed keys.
        missed = self.keys * (1 - 1 / self.keys) ** self.requests
        expected = self.keys - missed
        if len(set(counts)) > 1 or abs(counts[0] - expected) > 6 * math.sqrt(min(expected, missed)) + 3:
            raise Failure(f"{self.requests} SETs should leave about {expected:.0f} keys; the nodes have {counts}")
        key = self.node.ask("RANDOMKEY")
        if any(node.ask("GET", key) != self.value for node in self.deployment.nodes):
            raise Failure(f"{key} does not have the value that was written")


class Get(Command):
    def __init__(self, value_bytes: int, keys: int, pipeline: int = 1) -> None:
        self.value = "x" * value_bytes
        super().__init__(["GET", "key:__rand_int__"], keys, pipeline=pipeline)

    def hits(self) -> int:
        return sum(int(node.info("stats")["keyspace_hits"]) for node in self.deployment.nodes)

    def prepare(self, deployment: Deployment, node: Node) -> None:
        super().prepare(deployment, node)
        node.ask("EVAL", FILL, "0", str(self.keys), self.value)
        self.hits_before = self.hits()

    def check(self) -> None:
        if (hits := self.hits() - self.hits_before) < self.requests:
            raise Failure(f"only {hits} of {self.requests} GETs found their key")
        if self.node.ask("GET", self.node.ask("RANDOMKEY")) != self.value:
            raise Failure("GET does not return the value that was written")


class Sample(NamedTuple):
    """One turn. Processor time is per operation, over all nodes."""

    rate: float
    processor_us: float
    elections: int


def turn(load: Load, deployment: Deployment, entry: Callable[[], Node], seconds: float) -> Sample:
    """Runs a load through the node that `entry` chooses, and empties the deployment."""
    try:
        term, node = deployment.term(), entry()
        load.prepare(deployment, node)
        deployment.settle()
        before = deployment.processor_s_with_children()
        operations, rate = load.run(seconds)
        deployment.settle()
        processor_s = deployment.processor_s_with_children() - before
        load.check()
        elections = deployment.term() - term
        node.ask("FLUSHALL", "SYNC")
    except Failure:
        for each in deployment.nodes:
            each.require_running()
        raise
    return Sample(rate, processor_s * 1e6 / operations, elections)


def noting_elections(name: str, samples: Sequence[Sample]) -> str:
    elections = sum(sample.elections for sample in samples)
    return f"{name} (elections: {elections})" if elections else name
