"""scripts/bench --group-costs: what several Raft groups cost an application, beside one group.

A row starts its own clusters of three nodes, which take turns. The first node leads all groups and has the clients.
"""

from __future__ import annotations

import time
from collections.abc import Callable
from functools import partial
from statistics import median

from harness import libraries
from harness.deployments import Cluster
from harness.loads import Command, Program, Set

from measure.cluster_rows import Bench, compare, rate
from measure.groups import took_ms
from measure.leases import PERIOD_S, Leases
from measure.servers import Conn

KEYS = 100_000
VALUE_BYTES = 16
LONG_LIST = 300_000
LEASES = 100_000


def measure_set(bench: Bench) -> None:
    one, three = bench.samples(Set(VALUE_BYTES, KEYS), bench.cluster(1), bench.cluster(3))
    compare("processor µs of all nodes per SET, three groups", (sample.processor_us for sample in three),
            "one group", (sample.processor_us for sample in one))
    compare("SET/s, three groups", (sample.rate for sample in three), "one group", (sample.rate for sample in one))


def measure_mset(bench: Bench) -> None:
    load = Command(["MSET", *["key:__rand_int__", "x" * VALUE_BYTES] * 10], KEYS, pipeline=1)
    one, eight = bench.alternate([partial(rate, load, bench.cluster(groups)) for groups in (1, 8)])
    compare("MSET/s of ten keys, eight groups", eight, "one group", one)


def bullmq() -> list[str]:
    return libraries.node("bullmq.js", "16", "1")


def celery() -> list[str]:
    return libraries.python("celery_tasks.py")


def compare_jobs(bench: Bench, program: list[str], what: str, cluster: Cluster) -> None:
    load = Program(bench.site.stack, bench.site.network.clients, program)
    one, several = bench.samples(load, bench.cluster(1), cluster)
    compare(f"jobs/s, {what}", (sample.rate for sample in several), "one group", (sample.rate for sample in one))


def measure_colocated(bench: Bench) -> None:
    cluster = bench.cluster(8)
    cluster.leader().ask("RAFT.CLUSTER", "COLOCATE", "bull:")
    compare_jobs(bench, bullmq(), "eight groups with COLOCATE", cluster)


def measure_spread(program: Callable[[], list[str]], bench: Bench) -> None:
    cluster = bench.cluster(8, "--raft-spread-keys", "cache: session:")
    compare_jobs(bench, program(), "eight groups with raft-spread-keys", cluster)


def measure_bullmq(bench: Bench) -> None:
    compare_jobs(bench, bullmq(), "eight groups", bench.cluster(8))


def move_us(client: Conn, seconds: float) -> tuple[float, float]:
    """Returns the median times from the long list and from the short one. Of eight groups, `c` is in another than they."""
    times_ms: dict[str, list[float]] = {"{a}long": [], "{a}short": []}
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline:
        for source, taken in times_ms.items():
            client.one("RPUSH", source, "job")
            taken.append(took_ms(client.one, "LMOVE", source, "c", "LEFT", "RIGHT"))
            client.one("DEL", "c")
    long, short = (median(taken) * 1000 for taken in times_ms.values())
    return long, short


def measure_lmove(bench: Bench) -> None:
    length = bench.scaled(LONG_LIST)
    clients = [Conn(int(bench.cluster(groups).leader().port)) for groups in (1, 8)]
    for client in clients:
        client.many("RPUSH", "{a}long", [("job",)] * length)
    figures = bench.alternate([partial(move_us, client) for client in clients])
    for name, rounds in zip(("one group", "across groups"), figures):
        long, short = zip(*rounds)
        compare(f"µs per LMOVE from {length:,} elements, {name}", long, "from one element", short)


def measure_leases(bench: Bench) -> None:
    count, load = bench.scaled(LEASES), Set(VALUE_BYTES, KEYS)

    def rate_beside(leases: Leases, cluster: Cluster, seconds: float) -> float:
        with leases.renewing():
            return rate(load, cluster, seconds)

    turns: list[Callable[[float], float]] = []
    held: dict[str, Leases] = {}
    for name, groups in (("one group", 1), ("eight groups", 8)):
        cluster = bench.cluster(groups)
        began = time.monotonic()
        held[name] = Leases(int(cluster.leader().port), count)
        print(f"  leases/s granted and given a key, {name}: {count / (time.monotonic() - began):,.0f}")
        turns += [partial(rate, load, bench.cluster(groups)), partial(rate_beside, held[name], cluster)]
    rates = bench.alternate(turns)
    for (name, leases), without, beside in zip(held.items(), rates[::2], rates[1::2]):
        compare(f"SET/s beside {count:,} leases, {name}", beside, "without leases", without)
        print(f"  renewals/s, {name}: {median(leases.rates[-len(beside):]):,.0f} of {count / PERIOD_S:,.0f}")


ROWS: dict[str, Callable[[Bench], None]] = {
    "SET": measure_set, "MSET": measure_mset, "BULLMQ_COLOCATED": measure_colocated, "BULLMQ": measure_bullmq,
    "SPREAD_BULLMQ": partial(measure_spread, bullmq), "SPREAD_CELERY": partial(measure_spread, celery),
    "LMOVE": measure_lmove, "LEASES": measure_leases,
}
