"""What a kind of work is, and how its processor time is taken."""

import time
from collections.abc import Callable, Sequence
from dataclasses import dataclass

from harness.client import Client
from harness.deployments import Node

from ..processor.modes import start_peer
from ..processor.suite import SETTLE_S
from ..suite import Bench

# Works for so many seconds, and returns the server's processor time for one operation, in µs.
type Turn = Callable[[float], float]


@dataclass(frozen=True)
class Side:
    """One of the programs that are compared."""

    bench: Bench
    command: Sequence[str]

    def start(self, *directives: str) -> Node:
        return start_peer(self.bench, [*self.command, *directives])


@dataclass(frozen=True)
class Work:
    name: str
    # Starts a server and its clients. Raises `Refusal` if the server lacks a command.
    begin: Callable[[Side], Turn]


def for_clients(name: str, counts: Sequence[int], begin: Callable[[Side, int], Turn]) -> list[Work]:
    """Returns the work for each number of clients, which replaces the `{}` in its name."""
    def work(count: int) -> Work:
        return Work(name.format(count), lambda side: begin(side, side.bench.scaled(count)))

    return list(map(work, counts))


def repeating(node: Node, step: Callable[[], int]) -> Turn:
    """`step` returns how many operations it has done."""
    def turn(seconds: float) -> float:
        time.sleep(SETTLE_S)
        before, until = node.processor_s(), time.monotonic() + seconds
        operations = step()
        while time.monotonic() < until:
            operations += step()
        time.sleep(SETTLE_S)
        return (node.processor_s() - before) * 1e6 / operations

    return turn


def ask_each(clients: Sequence[Client], command: Callable[[], Sequence[object]]) -> int:
    """Each client has one command in flight. Returns their number."""
    for client in clients:
        client.send(command())
    for client in clients:
        client.read()
    return len(clients)
