"""What a change feed costs a write, and how soon it reaches many readers, beside etcd's watch."""

from collections.abc import Callable
from functools import partial

from harness.deployments import Deployment
from harness.processes import Failure

from .. import commands
from ..commands import SET, Case, Side, side_by_side
from ..suite import Bench, Row, Suite
from . import etcd

# benches/cluster-load has this name and this prefix too.
FEED, READERS_PREFIX = "feed", "watched:"
READERS = 1000
# A feed that is full trims an entry for each one that it gets. Every turn reaches this length.
MAXLEN = "1000"
VALUES = ("VALUES", "256")
KEYS = 100_000
NO_FEED = "no feed"
# The prefix and the options of each feed.
RULES: dict[str, tuple[str, tuple[str, ...]]] = {
    "a feed of other keys": ("other:", ()),
    "watched": ("key:", ()),
    "watched, with VALUES": ("key:", VALUES),
}


def with_feed(deployment: Deployment, prefix: str, *options: str) -> Deployment:
    deployment.leader().ask("FEED.CREATE", FEED, "PREFIX", prefix, "MAXLEN", MAXLEN, *options)
    return deployment


def check_entries(deployment: Deployment, prefix: str) -> None:
    """Fails unless the feed got an entry for each SET of its keys, and none for others."""
    leader = deployment.leader()
    newest = leader.connect().call("XREVRANGE", FEED, "+", "-", "COUNT", 1)
    entry = dict(zip(newest[0][1][::2], newest[0][1][1::2], strict=True)) if newest else {}
    sets = int(leader.info("commandstats")["cmdstat_set"].split(",")[0].removeprefix("calls="))
    entries = int(entry["seq"]) if entry.get("event") == "set" else 0
    if not (entries >= sets if SET.startswith(f"SET {prefix}") else entries == 0):
        raise Failure(f"after {sets} SETs the feed of {prefix} is at {entries}")


def measure_writes(start: Callable[[Bench], Deployment], pipeline: int, bench: Bench) -> None:
    feeds = {name: with_feed(start(bench), prefix, *options) for name, (prefix, options) in RULES.items()}
    found = side_by_side(bench, {name: Side(deployment, Case(SET, pipeline, KEYS))
                                 for name, deployment in {NO_FEED: start(bench), **feeds}.items()})
    for name, (prefix, _) in RULES.items():
        check_entries(feeds[name], prefix)
        commands.report(bench, (NO_FEED, "with it"), f"{bench.row.title}: {name}", found[NO_FEED], found[name])


def measure_readers(bench: Bench) -> None:
    cluster, count = bench.cluster(), bench.scaled(READERS)
    with_feed(cluster, READERS_PREFIX, *VALUES)
    report = etcd.beside_etcd(bench, cluster, "watch", count)
    report(f"ms from a write to its delivery to {count:,} readers, p99", "p99_ms")
    report("… p50", "p50_ms")
    report("… processor µs of the nodes for a delivery", "servers_us")
    report("… and of the readers", "clients_us")


def one_server(bench: Bench) -> Deployment:
    return bench.server(bench.ours())


SUITE = Suite("feed", "what a change feed costs a SET, and its delivery to 1,000 readers beside etcd's watch", [
    Row("SET_P1", "one server", partial(measure_writes, one_server, 1)),
    Row("SET_P16", "one server, pipeline 16", partial(measure_writes, one_server, 16)),
    Row("SET_CLUSTER", "three nodes", partial(measure_writes, Bench.cluster, 1)),
    Row("READERS", "from a write to its delivery, on three nodes", measure_readers, etcd.NEEDS),
], needs_disk=True)
