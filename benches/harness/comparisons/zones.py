"""Clients that share a connection, on three nodes in three zones, beside Redis with two replicas."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path

from .. import charts, libraries
from ..deployments import LEASE_READS, has_lease_reads, primary_with_replicas
from ..loads import Program, Sample, noting_elections, turn
from ..suite import Bench, Results, Row, Suite
from ..table import middle, ratio, value_of

TASKS = 64
LINK_DELAY_MS = 1
SYNC_DELAY_MS = 1
# The set-ups of Redis, each with its variant of `clients/turns.js`.
PEERS = {"Redis": "", "WAITAOF": "waitaof"}
# A follower's read costs one round trip with the lease too, so the lease is measured only at the leader.
LEADER, LEASE, FOLLOWER = ENTRIES = ("leader", "leader, lease", "follower")
COLUMNS = ("", "through", *PEERS, "Holdfast", *(f"÷ {peer}" for peer in PEERS))
CHART = "zones.png"

# Installs a program of `clients/`, and returns its command.
Client = Callable[[], list[str]]


def in_zones(bench: Bench) -> Bench:
    return bench.delayed(LINK_DELAY_MS, SYNC_DELAY_MS)


def take_turns(client: Client, peers: Sequence[str], bench: Bench) -> dict[str, list[Sample]]:
    redis = primary_with_replicas(bench.site, bench.peer())
    ours = bench.cluster()
    ours.delayed_round_trip_ms(LINK_DELAY_MS)
    program = Program(bench.site.stack, bench.site.network.clients, client())
    native = program.in_variant("native")
    turns = {peer: partial(turn, program.in_variant(PEERS[peer]), redis, redis.leader) for peer in peers}
    turns[LEADER] = partial(turn, native, ours, ours.leader)
    if has_lease_reads(bench.options.ours):
        leased = bench.cluster(*LEASE_READS)
        turns[LEASE] = partial(turn, native, leased, leased.leader)
    turns[FOLLOWER] = partial(turn, native, ours, ours.follower)
    return bench.alternate(turns)


def measure(client: Client, peers: Sequence[str], bench: Bench) -> None:
    samples = take_turns(client, peers, in_zones(bench))
    rates = {side: [sample.rate for sample in taken] for side, taken in samples.items()}
    for through in (entry for entry in ENTRIES if entry in rates):
        bench.report(COLUMNS, bench.row.title, noting_elections(through, samples[through]),
                     *(middle(rates[side], "/s") if side in rates else "" for side in (*PEERS, through)),
                     *(ratio(rates[through], rates[peer]) if peer in rates else "" for peer in PEERS))


def illustrate(results: Results, directory: Path) -> str:
    peers = ["Redis", "Redis with WAITAOF"]
    panels: dict[str, dict[str, float]] = {}
    for title, through, *cells in results.tables[COLUMNS]:
        # A note of elections may follow the name.
        rates = zip([*peers, f"Holdfast, {through.partition(' (')[0]}"], cells)
        panels.setdefault(title, {}).update((side, value_of(cell)) for side, cell in rates if cell)
    charts.draw(directory / CHART, panels=panels, sides=[*peers, *(f"Holdfast, {entry}" for entry in ENTRIES)],
                title="Three nodes in three zones: operations per second, each load on its own scale")
    return f"![Operations per second in three zones]({CHART})"


def shared(work: str, tasks: int = TASKS) -> Client:
    return partial(libraries.node, "shared.js", work, str(tasks))


def writes(name: str, title: str, client: Client, *aliases: str) -> Row:
    return Row(name, title, partial(measure, client, list(PEERS)), [client], aliases)


def reads(name: str, title: str, client: Client, *aliases: str) -> Row:
    """WAITAOF follows only writes, so both set-ups of Redis are the same here."""
    return Row(name, title, partial(measure, client, ["Redis"]), [client], aliases)


SUITE = Suite("zones", "three zones with and without the read lease, beside Redis with and without WAITAOF; needs root", [
    writes("RATE_LIMITER", "rate limiter", shared("rateLimiter")),
    writes("SET_PUBLISH", "SET, PUBLISH", shared("setAndPublish")),
    writes("LOCK", "lock", shared("lock"), "LOCK_SCRIPT"),
    writes("BULLMQ_C50", "BullMQ", partial(libraries.node, "bullmq.js", "1", "50"), "BULLMQ"),
    reads("GET", "GET", shared("get")),
    reads("GET_1", "GET, one task", shared("get", tasks=1), "GET_LEASE"),
], has_peer=True, needs_disk=True, illustrate=illustrate, illustration_needs=[charts.install])
