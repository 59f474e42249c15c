"""Clients that share a connection, on three nodes in three zones, beside Redis with two replicas."""

import shlex
from collections.abc import Callable, Sequence
from functools import partial
from math import ceil

from harness.deployments import LEASE_READS, primary_with_replicas
from harness.production import ProductionCluster

from .. import libraries
from ..loads import Program, Sample, turn
from ..suite import SHORT_TURN_S, Bench, Row, Suite
from ..table import middle, ratio

TASKS = 64
LINK_DELAY_MS = 1
SYNC_DELAY_MS = 1
# A round has up to seven sides here.
ROUNDS = 15
# A queue's backlog must fill and drain within a turn.
JOB_STRETCH = 5
# The set-ups of Redis, each with its variant of `clients/turns.js`.
PEERS = {"Redis": "", "WAITAOF": "waitaof"}
# Where the application runs. It talks to the primary or leader, as it does behind HAProxy, or to its zone's follower.
NEAR, FAR, FOLLOWER = PLACES = ("same zone", "other zone", "other zone, at its follower")
COLUMNS = ("", "application", *PEERS, "Holdfast", *(f"÷ {peer}" for peer in PEERS))
READERS = (1, 20)
READER_COLUMNS = ("a GET at the leader", "clients", "p50, ms", "÷ a round trip")

# Installs a program of `clients/`, and returns its command.
Client = Callable[[], list[str]]


def in_zones(bench: Bench) -> Bench:
    return bench.delayed(LINK_DELAY_MS, SYNC_DELAY_MS)


def take_turns(client: Client, peers: Sequence[str], bench: Bench) -> dict[str, list[Sample]]:
    ours = ProductionCluster(bench.site, bench.options.ours, bench.disk, shlex.split(bench.options.ours_args))
    # Over TLS, Redis syncs after each record that it reads, which can cost it most of its throughput.
    redis = primary_with_replicas(bench.site, bench.peer())
    ours.delayed_round_trip_ms(LINK_DELAY_MS)
    follower = next(node for node in ours.nodes if node.host not in (ours.leader().host, redis.leader().host))
    command = [*ours.credentials.environment(), *client()]
    programs = {NEAR: Program(bench.site.stack, bench.site.network.clients, command),
                FAR: Program(bench.site.stack, follower.host, command)}
    turns = {}
    for place, program in programs.items():
        for peer in peers:
            turns[f"{peer}, {place}"] = partial(turn, program.in_variant(PEERS[peer]), redis, redis.leader)
        turns[place] = partial(turn, program.in_variant("native"), ours, ours.leader)
    turns[FOLLOWER] = partial(turn, programs[FAR].in_variant("native"), ours, lambda: follower)
    # A new leader could be in the zone of the far application.
    with ours.without_elections():
        return bench.alternate(turns)


def measure(client: Client, peers: Sequence[str], bench: Bench) -> None:
    samples = take_turns(client, peers, in_zones(bench))
    rates = {side: [sample.rate for sample in taken] for side, taken in samples.items()}
    for place in PLACES:
        theirs = [rates.get(f"{peer}, {NEAR if place == NEAR else FAR}") for peer in PEERS]
        add_line = bench.detail if place == FOLLOWER else bench.report
        add_line(COLUMNS, bench.row.title, place,
                 *(middle(side, "/s") if side else "" for side in (*theirs, rates[place])),
                 *(ratio(rates[place], side) if side else "" for side in theirs))


def measure_readers(directives: Sequence[str], bench: Bench) -> None:
    """Each reader has a connection of its own, and waits for each reply."""
    bench = in_zones(bench)
    ours = ProductionCluster(bench.site, bench.options.ours, bench.disk, [*directives, *shlex.split(bench.options.ours_args)])
    ours.delayed_round_trip_ms(LINK_DELAY_MS)
    leader = ours.leader()

    def read_ms(clients: int, seconds: float) -> float:
        requests = clients * ceil(seconds * 1000 / (2 * LINK_DELAY_MS))
        return float(leader.benchmark_row(["-c", str(clients), "-n", str(requests), "GET", "key"], leader.clients)["p50_latency_ms"])

    turns: dict[str, Callable[[float], float]] = {str(clients): partial(read_ms, clients) for clients in READERS}
    with ours.without_elections():
        taken_ms = bench.alternate({**turns, "round trip": lambda _: ours.round_trip_ms()})
    for side in turns:
        bench.report(READER_COLUMNS, bench.row.title, side, middle(taken_ms[side]), ratio(taken_ms[side], taken_ms["round trip"]))


def shared(work: str, tasks: int = TASKS) -> Client:
    return partial(libraries.node, "shared.js", work, str(tasks))


def writes(name: str, title: str, client: Client, stretch: int = 1) -> Row:
    return Row(name, title, partial(measure, client, list(PEERS)), [client], stretch=stretch)


def reads(name: str, title: str, client: Client) -> Row:
    """WAITAOF follows only writes, so both set-ups of Redis are the same here."""
    return Row(name, title, partial(measure, client, ["Redis"]), [client])


SUITE = Suite("zones", "the recommended cluster in three zones, beside Redis with and without WAITAOF; needs root", [
    writes("RATE_LIMITER", "rate limiter", shared("rateLimiter")),
    writes("SET_PUBLISH", "SET, PUBLISH", shared("setAndPublish")),
    writes("LOCK", "lock", shared("lock")),
    writes("LOCK_1", "lock, one task", shared("lock", tasks=1)),
    writes("BULLMQ_C50", "BullMQ", partial(libraries.node, "bullmq.js", "1", "50"), stretch=JOB_STRETCH),
    reads("GET", "GET", shared("get")),
    reads("GET_1", "GET, one task", shared("get", tasks=1)),
    Row("READERS", "by default", partial(measure_readers, [])),
    Row("READERS_LEASE", "with the read lease", partial(measure_readers, LEASE_READS)),
], rounds=ROUNDS, seconds=SHORT_TURN_S, has_peer=True, needs_disk=True)
