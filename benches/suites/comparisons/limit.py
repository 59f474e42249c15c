"""What a command costs all three nodes, beside the limit and beside Redis with two replicas.

The limit is three processes that replicate and sync, but do no work. Redis syncs each write too, but waits for no replica.
"""

from functools import partial

from harness.deployments import Cluster, Deployment, Node, primary_with_replicas

from ..commands import KEY, Case, Side, side_by_side
from ..counts import hand_offs
from ..suite import SHORT_TURN_S, Bench, Row, Suite
from ..table import middle, ratio
from .durable import KEYS, SET, fill_strings, sync_limit

LIMIT, REDIS, OURS, BASELINE = "the limit", "Redis", "Holdfast", "baseline"
COLUMNS = ("processor µs of three nodes", LIMIT, REDIS, OURS, "÷ the limit", "÷ Redis", "rate ÷ the limit")
BASELINE_COLUMNS = ("beside the baseline", "its processor µs", "processor ratio", "rate ratio", "p99 ratio")


def three_limits(bench: Bench) -> Deployment:
    command = sync_limit(bench)
    host, *others = bench.site.network.nodes
    first, second = (Node(bench.site, other, command) for other in others)
    leader = Node(bench.site, host, [*command, "--first-follower", first.port, "--second-follower", second.port])
    return Deployment([leader, first, second])


def measure(case: Case, bench: Bench) -> None:
    systems = {LIMIT: three_limits(bench), REDIS: primary_with_replicas(bench.site, bench.peer()), OURS: bench.cluster()}
    if bench.options.baseline:
        systems[BASELINE] = Cluster(bench.site, [bench.options.baseline, *bench.ours()[1:]])
    found = side_by_side(bench, {name: Side(system, case) for name, system in systems.items()})
    times = {name: [costs.processor_us for costs in turns] for name, turns in found.items()}
    rates = {name: [costs.rate for costs in turns] for name, turns in found.items()}
    bench.report(COLUMNS, bench.row.title, *(middle(times[name]) for name in (LIMIT, REDIS, OURS)),
                 ratio(times[OURS], times[LIMIT]), ratio(times[OURS], times[REDIS]), ratio(rates[OURS], rates[LIMIT]))
    if BASELINE in found:
        p99s = {name: [costs.p99_ms for costs in turns] for name, turns in found.items()}
        bench.detail(BASELINE_COLUMNS, bench.row.title, middle(times[BASELINE]),
                     *(ratio(figures[OURS], figures[BASELINE]) for figures in (times, rates, p99s)))


SUITE = Suite("limit", "the processor time and system calls of three nodes, beside the limit and Redis with two replicas", [
    Row("SET_1", "SET, one client", partial(measure, Case(SET, keys=KEYS, clients=1))),
    Row("SET_8", "SET, 8 clients", partial(measure, Case(SET, keys=KEYS, clients=8))),
    Row("SET_50", "SET, 50 clients", partial(measure, Case(SET, keys=KEYS))),
    Row("SET_P16", "SET, 50 clients with pipelines of 16", partial(measure, Case(SET, 16, KEYS))),
    Row("GET_1", "GET, one client", partial(measure, Case(f"GET {KEY}", keys=KEYS, clients=1, fill=fill_strings))),
    Row("CALLS", "the system calls of a command every 3 ms", hand_offs.measure_paced, stretch=10),
], rounds=15, seconds=SHORT_TURN_S, has_peer=True, needs_disk=True)
