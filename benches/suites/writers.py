"""Other clients, which write keys of their own while a load is measured."""

import subprocess
import sys
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from dataclasses import dataclass

from harness.deployments import Deployment, Node
from harness.network import Host
from harness.processes import Failure, next_line, started

from .libraries import PROGRAMS
from .loads import Load

# The writes in flight explain a rate that is this much lower.
RATE_SHARE_MIN = 0.75


def raw_client(program: str, host: Host, node: Node, *arguments: object) -> list[str]:
    """Returns the command that runs a program of `clients/` which connects through `raw.py`."""
    environment = node.credentials.environment() if node.credentials else []
    return [*host.prefix, *environment, sys.executable, "-B", str(PROGRAMS / program), node.host.address, node.port,
            *map(str, arguments)]


@dataclass(frozen=True)
class Writers:
    rate: int
    keys: int = 100_000
    # The options of each SET.
    options: Sequence[str] = ()

    @contextmanager
    def writing(self, node: Node) -> Iterator[None]:
        """Fails if the server has not kept up with them."""
        command = raw_client("writers.py", node.clients, node, self.rate, self.keys, *self.options)
        with started(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as process:
            next_line(process, "the first writes")
            yield
            if process.poll() is not None:
                raise Failure("the other clients have stopped writing")
            print(file=process.stdin, flush=True)
            share = float(next_line(process, "the last writes"))
        if share < RATE_SHARE_MIN:
            raise Failure(f"the other clients made only {share:.0%} of their writes: measure again on a quiet machine")


class BesideWriters:
    """A load whose turns have those clients beside them."""

    def __init__(self, load: Load, writers: Writers) -> None:
        self.load = load
        self.writers = writers

    def prepare(self, deployment: Deployment, node: Node) -> None:
        self.node = node
        self.load.prepare(deployment, node)

    def run(self, seconds: float) -> tuple[int, float]:
        with self.writers.writing(self.node):
            return self.load.run(seconds)

    def check(self) -> None:
        self.load.check()
