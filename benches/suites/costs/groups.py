"""Several Raft groups beside one. Unless a row rebalances, the first node leads all groups and has the clients."""

import time
from collections.abc import Callable, Sequence
from functools import partial
from statistics import median

from harness.client import Client
from harness.deployments import Cluster

from .. import commands, libraries
from ..commands import KEY, SET, VALUE, Case, Side, side_by_side
from ..loads import Program, turn
from ..probes import longest_waits_ms, wait_ms
from ..suite import Bench, Row, Suite
from ..table import middle, number
from .leases import PERIOD_S, Leases

SIDES = ("one group", "several")
KEYS = 100_000
LONG_LIST = 300_000
LEASES = 100_000
SPLIT_KEYS = 1_000_000
MEMORY_KEYS = 4_000_000
IDLE_S = 10
# A node returns the memory of its buffers within this time after a load.
SETTLE_S = 7
# A key of each of eight equal groups.
KEY_OF_GROUP = ["k2", "b", "k3", "c", "k0", "d", "k1", "a"]
FIGURE_COLUMNS = ("", "median", "greatest")

bullmq = partial(libraries.node, "bullmq.js", "16", "1")
celery = partial(libraries.python, "celery_tasks.py")


def report_figure(bench: Bench, what: str, values: Sequence[float]) -> None:
    bench.report(FIGURE_COLUMNS, what, middle(values), number(max(values)))


def measure_commands(what: str, groups: int, cases: Sequence[Case], bench: Bench) -> None:
    one, several = bench.cluster(), bench.cluster(groups=groups)
    for case in cases:
        found = side_by_side(bench, dict(zip(SIDES, (Side(one, case), Side(several, case)), strict=True)))
        commands.report(bench, SIDES, f"{what}, {groups} groups, pipeline {case.pipeline}", found[SIDES[0]], found[SIDES[1]])


def median_ms(client: Client, before: Sequence[str], command: str, seconds: float) -> float:
    """Returns the median time of a command. Those `before` it are not timed."""
    times_ms, deadline = list[float](), time.monotonic() + seconds
    while not times_ms or time.monotonic() < deadline:
        client.pipeline(map(str.split, before))
        times_ms.append(wait_ms(client, command))
    return median(times_ms)


def measure_transaction(bench: Bench) -> None:
    client = bench.cluster(groups=8).leader().connect()
    found = bench.alternate({command: partial(median_ms, client, [], command) for command in ("SET a 1", "MSET a 1 c 1")})
    bench.compare(SIDES, "ms for a SET, and for an MSET over two groups", found["SET a 1"], found["MSET a 1 c 1"])


def measure_move(bench: Bench) -> None:
    length = bench.scaled(LONG_LIST)
    for groups in 1, 8:
        client = bench.cluster(groups=groups).leader().connect()
        client.pipeline(("RPUSH", "{a}long", *["job"] * min(1000, length - first)) for first in range(0, length, 1000))
        found = bench.alternate({key: partial(median_ms, client, ["DEL c", f"RPUSH {{a}}{key} job"], f"LMOVE {{a}}{key} c LEFT RIGHT")
                                 for key in ("short", "long")})
        bench.compare(("from one element", f"from {length:,}"), f"ms for an LMOVE {'across groups' if groups > 1 else 'in one group'}",
                      found["short"], found["long"])


def write_new_keys(cluster: Cluster, count: int) -> None:
    node = cluster.nodes[0]
    node.benchmark(Case(SET, pipeline=64, keys=10**9, clients=64).arguments(count), node.clients, timeout_s=900)


def measure_split(bench: Bench) -> None:
    def longest_ms(nodes: int) -> float:
        with bench.apart() as own:
            write_new_keys(cluster := own.cluster(nodes=nodes), bench.scaled(SPLIT_KEYS))
            cluster.rest()
            # One key stays in the group, and one leaves it.
            with longest_waits_ms([(cluster.nodes[0], f"SET {key} 1") for key in "ba"]) as waits_ms:
                cluster.nodes[0].ask("RAFT.GROUP", "SPLIT", "0")
                time.sleep(1)
            return max(waits_ms)

    for name, waits_ms in bench.rounds({f"{nodes} node(s)": partial(longest_ms, nodes) for nodes in (1, 3)}).items():
        report_figure(bench, f"longest wait in a split of {bench.scaled(SPLIT_KEYS):,} keys on {name}, ms", waits_ms)


def measure_idle(bench: Bench) -> None:
    for groups in 1, 64:
        with bench.apart() as own:
            (cluster := own.cluster(groups=groups)).rebalance()
            time.sleep(bench.scaled(SETTLE_S))
            report_figure(bench, f"% of a core for each idle node, {groups} group(s)",
                          [cluster.idle_share(bench.scaled(IDLE_S)) * 100])


def measure_memory(bench: Bench) -> None:
    def mebibytes(nodes: int, groups: int) -> list[float]:
        with bench.apart() as own:
            (cluster := own.cluster("--raft-ordered-pipelines", "no", groups=groups, nodes=nodes)).rebalance()
            write_new_keys(cluster, bench.scaled(MEMORY_KEYS))
            time.sleep(SETTLE_S)
            return [sum(node.memory_bytes() for node in cluster.nodes) / nodes / 2**20]

    bench.compare(SIDES, f"MiB per node for {bench.scaled(MEMORY_KEYS):,} keys: three nodes, and six with eight groups",
                  mebibytes(3, 1), mebibytes(6, 8))


def measure_failover(bench: Bench) -> None:
    pauses_ms: dict[bool, list[float]] = {True: [], False: []}
    for nth in range(bench.options.rounds):
        with bench.apart() as own:
            (cluster := own.cluster(groups=8, nodes=6)).rebalance()
            first = cluster.nodes[0]
            leaders = [group[group.index("leader_id") + 1] for group in first.connect().call("RAFT.GROUP", "LIST")]
            # Ids count from 1 in the order of joining. The clients' node stays.
            lost = (others := [leader for leader in leaders if leader != 1])[nth % len(others)]
            with longest_waits_ms([(first, f"SET {key} 1") for key in KEY_OF_GROUP]) as waits_ms:
                time.sleep(0.1)
                cluster.nodes[lost - 1].kill()
                time.sleep(1)
        for leader, longest_ms in zip(leaders, waits_ms, strict=True):
            pauses_ms[leader == lost].append(longest_ms)
    report_figure(bench, "one node of six is killed: pause of its groups, ms", pauses_ms[True])
    report_figure(bench, "… of the other groups", pauses_ms[False])


def colocated(bench: Bench) -> Cluster:
    cluster = bench.cluster(groups=8)
    cluster.leader().ask("RAFT.CLUSTER", "COLOCATE", "bull:")
    return cluster


PLACEMENTS: dict[str, Callable[[Bench], Cluster]] = {
    "with `raft-spread-keys`": lambda bench: bench.cluster("--raft-spread-keys", "cache: session:", groups=8),
    "with `COLOCATE`": colocated,
    "with scripts across groups": lambda bench: bench.cluster(groups=8),
}
SPREAD, COLOCATED, ACROSS = PLACEMENTS
# Scripts across groups run one at a time, so BullMQ's usual backlog would add no speed, and take minutes to finish.
ACROSS_BACKLOG = "16"


def jobs(name: str, title: str, program: Callable[[], list[str]], placement: str) -> Row:
    def measure(bench: Bench) -> None:
        def load(side: str) -> Program:
            return Program(bench.site.stack, bench.site.network.clients, [*program(), *([ACROSS_BACKLOG] if side == ACROSS else [])])

        clusters = {SIDES[0]: bench.cluster(), placement: PLACEMENTS[placement](bench)}
        found = bench.alternate({side: partial(turn, load(side), cluster, cluster.leader) for side, cluster in clusters.items()})
        bench.compare(SIDES, f"jobs of {title} per second, 8 groups {placement}",
                      (sample.rate for sample in found[SIDES[0]]), (sample.rate for sample in found[placement]))

    return Row(name, f"{title} on 8 groups, {placement}", measure, [program])


def measure_leases(bench: Bench) -> None:
    count, case = bench.scaled(LEASES), Case(SET, keys=KEYS)
    for groups in 1, 8:
        with bench.apart() as own:
            cluster, began = own.cluster(groups=groups), time.monotonic()
            leases = Leases(cluster.leader(), count)
            granted = count / (time.monotonic() - began)
            found = side_by_side(own, {"without": Side(own.cluster(groups=groups), case),
                                       "with": Side(cluster, case, beside=leases.renewing)})
        commands.report(bench, ("without leases", f"with {count:,}"), f"SET, {groups} group(s)", found["without"], found["with"])
        bench.report(("leases", "granted and given a key", "renewals due", "achieved"), f"{groups} group(s)",
                     f"{number(granted)}/s", f"{number(count / PERIOD_S)}/s", middle(leases.rates[-bench.options.rounds:], "/s"))


SUITE = Suite("groups", "several Raft groups beside one: writes, jobs, leases, splits, memory and failover", [
    Row("writes", "SET of random keys by 64 clients",
        partial(measure_commands, "SET", 8, [Case(SET, depth, KEYS, clients=64) for depth in (1, 16)])),
    Row("transaction", "an MSET over two groups, beside a SET", measure_transaction),
    Row("split", "the longest wait of a client while a group is split", measure_split),
    Row("idle", "processor time of nodes without clients", measure_idle),
    Row("memory", "memory per node: six nodes with eight groups, beside three with one", measure_memory),
    Row("failover", "pauses when one node of six is killed", measure_failover),
    Row("LMOVE", "LMOVE from a long list, beside a short one", measure_move),
    Row("SET", "SET of random keys on three groups", partial(measure_commands, "SET", 3, [Case(SET, keys=KEYS)])),
    Row("MSET", "MSET of ten random keys",
        partial(measure_commands, "MSET of ten keys", 8, [Case("MSET" + f" {KEY} {VALUE}" * 10, keys=KEYS)])),
    jobs("BULLMQ", "BullMQ", bullmq, ACROSS),
    jobs("BULLMQ_COLOCATED", "BullMQ", bullmq, COLOCATED),
    jobs("SPREAD_BULLMQ", "BullMQ", bullmq, SPREAD),
    jobs("SPREAD_CELERY", "Celery", celery, SPREAD),
    Row("LEASES", "SET beside many leases that are renewed", measure_leases),
])
