"""All tests that redis-benchmark runs by default, on one server and on a cluster, each beside its Redis."""

from __future__ import annotations

import csv
from functools import partial
from statistics import geometric_mean, median

from harness.deployments import LEASE_READS, Deployment, primary_with_replicas
from harness.processes import TIMEOUT_S, output

from ..suite import Bench, Row, Suite
from ..table import number, ratio

# Those of each test, by redis-benchmark's default.
REQUESTS = 100_000
COLUMNS = ("relative to Redis", "geometric mean", "lowest", "highest")


class Side:
    def __init__(self, deployment: Deployment, arguments: list[str]) -> None:
        self.deployment, self.arguments = deployment, arguments
        # The rates of each test, by round.
        self.rates: dict[str, list[float]] = {}

    def turn(self) -> float:
        """Returns the geometric mean of the rates. redis-benchmark fails at the first error reply."""
        node = self.deployment.leader()
        with self.deployment.without_elections():
            said = output(["redis-benchmark", *node.target, "--csv", *self.arguments], timeout_s=10 * TIMEOUT_S)
        for line in csv.DictReader(said.splitlines()):
            self.rates.setdefault(line["test"], []).append(float(line["rps"]))
        node.ask("FLUSHALL", "SYNC")
        self.deployment.settle()
        return geometric_mean(rates[-1] for rates in self.rates.values())


def compare(bench: Bench, redis: Deployment, holdfast: Deployment, pipeline: int) -> None:
    arguments = ["-n", str(bench.scaled(REQUESTS)), "-P", str(pipeline)]
    peer, ours = Side(redis, arguments), Side(holdfast, arguments)
    means = bench.rounds({"Redis": peer.turn, "Holdfast": ours.turn})
    tests = sorted((median(ours.rates[test]) / median(rates), test.split()[0]) for test, rates in peer.rates.items())
    bench.report(COLUMNS, bench.row.title, ratio(means["Holdfast"], means["Redis"]),
                 *(f"{number(share)}, {test}" for share, test in (tests[0], tests[-1])))


def measure_server(pipeline: int, bench: Bench) -> None:
    compare(bench, bench.server(bench.peer()), bench.server(bench.ours()), pipeline)


def measure_cluster(bench: Bench) -> None:
    compare(bench, primary_with_replicas(bench.site, bench.peer()), bench.cluster(*LEASE_READS), pipeline=1)


SUITE = Suite("default-run", "all default tests of redis-benchmark, on one server and on three nodes, beside Redis", [
    Row("SERVER", "one server", partial(measure_server, 1)),
    Row("SERVER_P16", "one server, pipeline 16", partial(measure_server, 16)),
    Row("CLUSTER", "three nodes with the lease", measure_cluster),
], is_timed=False, has_peer=True, needs_disk=True)
