"""All tests that redis-benchmark runs by default, on one server and on a cluster, each beside its Redis."""

import csv
import math
from functools import partial
from statistics import geometric_mean, median

from harness.deployments import SYNCED, Deployment, primary_with_replicas
from harness.processes import output

from ..loads import CLIENTS
from ..suite import Bench, Row, Suite
from ..table import number, ratio, ratios
from .durable import default_redis

LIST_TESTS = ("LPOP", "RPOP", "LRANGE_100", "LRANGE_300", "LRANGE_500", "LRANGE_600")
TESTS = ("PING_INLINE", "PING_MBULK", "SET", "GET", "INCR", "LPUSH", "RPUSH", "SADD", "HSET", "SPOP", "ZADD", "ZPOPMIN", "MSET",
         *LIST_TESTS)
# That of the longest LRANGE.
LIST_LEN_MIN = 600
# The warm-up assumes this rate for each request in flight.
FIRST_RATE = 20
COLUMNS = ("relative to Redis", "geometric mean", "SET", "lowest", "highest")
DETAIL_COLUMNS = ("", "test", "relative to Redis")


class Side:
    """One test on one system. It finds the data that the tests before it leave in a default run."""

    def __init__(self, deployment: Deployment, test: str, pipeline: int) -> None:
        self.node, self.test, self.pipeline = deployment.leader(), test, pipeline
        self.rate: float = FIRST_RATE * CLIENTS * pipeline

    def run(self, test: str, requests: int, pipeline: int) -> float:
        """redis-benchmark fails at the first error reply. Before LRANGE it prints a line for LPUSH."""
        said = output(["redis-benchmark", *self.node.target, "--csv", "-t", test, "-n", str(requests), "-P", str(pipeline)])
        return float(list(csv.DictReader(said.splitlines()))[-1]["rps"])

    def turn(self, seconds: float) -> float:
        in_flight = CLIENTS * self.pipeline
        requests = math.ceil(self.rate * seconds / in_flight) * in_flight
        self.node.ask("DEL", "mylist")
        self.node.ask("SET", "key:__rand_int__", "xxx")
        if self.test in LIST_TESTS:
            self.run("RPUSH", max(requests, LIST_LEN_MIN), pipeline=100)
        self.rate = self.run(self.test, requests, self.pipeline)
        return self.rate


def compare(bench: Bench, redis: Deployment, holdfast: Deployment, pipeline: int) -> None:
    shares: dict[str, list[float]] = {}
    cells: dict[str, str] = {}
    with holdfast.without_elections():
        for test in TESTS:
            rates = bench.alternate({f"{name} {test}": Side(deployment, test, pipeline).turn
                                     for name, deployment in (("Redis", redis), ("Holdfast", holdfast))})
            theirs, ours = rates.values()
            shares[test], cells[test] = ratios(ours, theirs), ratio(ours, theirs)
            bench.detail(DETAIL_COLUMNS, bench.row.title, test, cells[test])
    medians = sorted((median(rounds), test) for test, rounds in shares.items())
    bench.report(COLUMNS, bench.row.title, number(geometric_mean(share for share, _ in medians)), cells["SET"],
                 *(f"{number(share)}, {test}" for share, test in (medians[0], medians[-1])))


def measure_default(pipeline: int, bench: Bench) -> None:
    compare(bench, default_redis(bench), bench.server(bench.ours(*SYNCED)), pipeline)


def measure_server(pipeline: int, bench: Bench) -> None:
    compare(bench, bench.server(bench.peer()), bench.server(bench.ours()), pipeline)


def measure_cluster(pipeline: int, bench: Bench) -> None:
    compare(bench, primary_with_replicas(bench.site, bench.peer()), bench.cluster(), pipeline)


# The mean of so many tests needs fewer rounds than a single load.
SUITE = Suite("default-run", "all default tests of redis-benchmark, on one server and on three nodes, beside Redis", [
    Row("DEFAULT", "one server with the defaults", partial(measure_default, 1)),
    Row("DEFAULT_P16", "one server with the defaults, pipeline 16", partial(measure_default, 16)),
    Row("CLUSTER", "three nodes", partial(measure_cluster, 1)),
    Row("CLUSTER_P16", "three nodes, pipeline 16", partial(measure_cluster, 16)),
    Row("SERVER", "one server in memory", partial(measure_server, 1)),
    Row("SERVER_P16", "one server in memory, pipeline 16", partial(measure_server, 16)),
], rounds=15, seconds=0.2, has_peer=True, needs_disk=True)
