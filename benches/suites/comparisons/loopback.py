"""Three nodes without any delay, beside Redis with two replicas: the cores are the limit."""

from collections.abc import Callable
from functools import partial

from harness.deployments import primary_with_replicas

from ..loads import Get, Load, Set, noting_elections, turn
from ..suite import SHORT_ROUNDS, SHORT_TURN_S, Bench, Row, Suite
from ..table import middle, ratio

COLUMNS = ("", "through", "Redis", "Holdfast", "ratio")
DETAIL_COLUMNS = ("processor µs of three nodes for a command", "through", "Redis", "Holdfast")


def measure(make_load: Callable[[], Load], bench: Bench) -> None:
    load = make_load()
    peer = primary_with_replicas(bench.site, bench.peer())
    ours = bench.cluster()
    samples = bench.alternate({"Redis": partial(turn, load, peer, peer.leader),
                               "leader": partial(turn, load, ours, ours.leader),
                               "follower": partial(turn, load, ours, ours.follower)})
    rates = {side: [sample.rate for sample in taken] for side, taken in samples.items()}
    for through in "leader", "follower":
        sides = "Redis", through
        bench.report(COLUMNS, bench.row.title, noting_elections(through, samples[through]),
                     *(middle(rates[side], "/s") for side in sides), ratio(rates[through], rates["Redis"]))
        bench.detail(DETAIL_COLUMNS, bench.row.title, through,
                     *(middle(sample.processor_us for sample in samples[side]) for side in sides))


def row(name: str, title: str, make_load: Callable[[], Load]) -> Row:
    return Row(name, title, partial(measure, make_load))


SUITE = Suite("loopback", "SET and GET on three nodes without delays, beside Redis with two replicas", [
    row("SET_1", "SET, one client", partial(Set, 16, 100_000, clients=1)),
    row("SET_50", "SET", partial(Set, 16, 100_000)),
    row("SET_P16", "SET, pipeline 16", partial(Set, 16, 100_000, pipeline=16)),
    row("GET_50", "GET", partial(Get, 16, 10_000)),
    row("GET_P16", "GET, pipeline 16", partial(Get, 16, 10_000, pipeline=16)),
    row("SET_16K", "SET, 16 kB", partial(Set, 16 << 10, 1_000)),
], rounds=SHORT_ROUNDS, seconds=SHORT_TURN_S, has_peer=True, needs_disk=True)
