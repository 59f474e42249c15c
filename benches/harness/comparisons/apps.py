"""Real libraries on three nodes, beside Redis with two replicas. Each program of `clients/` describes its load."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial

from .. import libraries
from ..deployments import Deployment, primary_with_replicas
from ..loads import Get, Load, Program, Set, noting_elections, turn
from ..suite import Bench, Row, Suite
from ..table import middle, ratios, spread

COLUMNS = ("", "through", "Redis", "Holdfast", "ratio", "spread", "µs, Redis", "µs, Holdfast", "bytes to disk, Redis",
           "bytes to disk, Holdfast")

# Returns a load, or the command of a program that makes it.
Source = Callable[[], "Load | list[str]"]

bullmq = partial(libraries.node, "bullmq.js", "16", "1")
celery = partial(libraries.python, "celery_tasks.py")


def compare(bench: Bench, source: Source, peer: Deployment, ours: Deployment, *entries: str) -> None:
    made = source()
    load = Program(bench.site.stack, bench.site.network.clients, made) if isinstance(made, list) else made
    samples = bench.alternate({"Redis": partial(turn, load, peer, peer.leader),
                               **{entry: partial(turn, load, ours, getattr(ours, entry)) for entry in entries}})
    for entry in entries:
        sides = samples["Redis"], samples[entry]
        rates = [[sample.rate for sample in side] for side in sides]
        each = ratios(rates[1], rates[0])
        bench.report(COLUMNS, bench.row.title, noting_elections(entry, sides[1]) if len(ours.nodes) > 1 else "",
                     *(middle(side, "/s") for side in rates), middle(each), spread(each),
                     *(middle(sample.processor_us for sample in side) for side in sides),
                     *(middle(sample.disk_bytes for sample in side) for side in sides))


def on_three_nodes(source: Source, bench: Bench) -> None:
    if delay_ms := bench.options.delay:
        bench = bench.delayed(delay_ms)
    peer, ours = primary_with_replicas(bench.site, bench.peer()), bench.cluster()
    if delay_ms:
        ours.delayed_round_trip_ms(delay_ms)
    compare(bench, source, peer, ours, "leader", "follower")


def on_one_server(bench: Bench) -> None:
    compare(bench, bullmq, bench.server(bench.peer()), bench.server(bench.ours()), "leader")


SOURCES: list[tuple[str, str, Source]] = [
    ("BULLMQ", "BullMQ, 16 workers", bullmq),
    ("BULLMQ_C50", "BullMQ, one worker with concurrency 50", partial(libraries.node, "bullmq.js", "1", "50")),
    ("CELERY", "Celery", celery),
    ("REDISSON", "Redisson's lock", partial(libraries.java, "RedissonLock.java")),
    ("LOCK_SCRIPT", "a lock script, 50 clients", partial(libraries.node, "lock_script.js")),
    ("SET_P1", "SET, 50 clients", partial(Set, 16, keys=100_000)),
    ("SET_P16", "SET, pipeline 16", partial(Set, 16, keys=100_000, pipeline=16)),
    ("SET_16K", "SET of 16 kB", partial(Set, 16 * 1024, keys=1000)),
    ("GET", "GET, 50 clients", partial(Get, 16, keys=10_000)),
]

SUITE = Suite("apps", "BullMQ, Celery, Redisson, SET and GET on three nodes, beside Redis with two replicas", [
    *(Row(name, title, partial(on_three_nodes, source), [source]) for name, title, source in SOURCES),
    Row("ONE_BULLMQ", "BullMQ on one server, without a journal", on_one_server, [bullmq]),
], has_peer=True, needs_disk=True)
