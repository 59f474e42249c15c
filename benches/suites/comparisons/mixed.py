"""Commands and applications in three zones while other clients write, beside Redis with `everysec` and `always`."""

import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from harness.deployments import Deployment, Node, primary_with_replicas
from harness.network import Host
from harness.processes import TIMEOUT_S, Failure, output
from harness.production import ClusterFiles, ProductionCluster

from .. import charts, libraries
from ..loads import Program, turn
from ..suite import SHORT_TURN_S, Bench, Results, Row, Suite
from ..table import middle, ratio, value_of
from ..writers import BesideWriters, Writers, raw_client
from .fixed_rate import percentile
from .zones import JOB_STRETCH, LINK_DELAY_MS, ROUNDS, Client, in_zones, shared

EVERYSEC = "Redis, `everysec`"
ALWAYS = "Redis, `always`"
WAITAOF = "… and WAITAOF"
OURS = "Holdfast"
FOLLOWER = "at a follower"
SIDES = (EVERYSEC, ALWAYS, OURS, FOLLOWER)
COLUMNS = ("p50 / p99, ms", "other writes a second", *SIDES, "p50 ÷ `everysec`")
DETAIL_COLUMNS = ("", "other writes a second", "waited for a commit")
APPLICATION_COLUMNS = ("beside 2,000 writes a second", EVERYSEC, ALWAYS, WAITAOF, OURS, "÷ `everysec`")
CHART = "mixed.png"

# The operations of `clients/latency.py`, with their titles.
UNCHANGING = {"get": "GET", "mget": "MGET of 100", "multi": "MULTI with two reads", "lock": "SET NX of a held lock",
              "watch": "WATCH, UNWATCH"}
# Expiry and eviction affect all those operations alike.
GET = {"get": "GET"}
# This looks at no key, so it shows the cost of TLS and of waiting for a core.
WITNESS = {"ping": "PING"}
WRITING = {"behind": "GET behind a SET", "writes": "10 SETs, one by one", "pipeline": "10 SETs in a pipeline"}
MODERATE = Writers(2_000)
BUSY = Writers(10_000)
BUSY_TITLE = "10,000"
# Among so many, nearly each write makes a new key.
NEW_KEYS = 10**12
# The writers fill this room within a second.
CACHE_BYTES = 1 << 20
# Only the writers' keys have an expiry, so only those are evicted.
POLICY = "volatile-lru"
POLICY_LEAD_S = 2


@dataclass(frozen=True)
class Scenario:
    writers: Writers
    operations: Mapping[str, str]
    sides: Sequence[str] = (EVERYSEC, OURS)
    # The field of INFO that counts how the writers' keys go.
    removals: str = ""


class Latency(NamedTuple):
    p50_ms: float
    all_ms: Sequence[float]
    waited: int


class Turn(NamedTuple):
    # The progress of a run shows this figure.
    highest_p50_ms: float
    latencies: Mapping[str, Latency]


def start_ours(bench: Bench) -> ProductionCluster:
    ours = ProductionCluster(bench.site, bench.options.ours, bench.disk, shlex.split(bench.options.ours_args))
    ours.delayed_round_trip_ms(LINK_DELAY_MS)
    return ours


def start_everysec(bench: Bench, files: ClusterFiles) -> Deployment:
    """It has the certificates and the password of our cluster, and also replicates over TLS."""
    def secured(host: Host) -> list[str]:
        return [*files.redis_directives(host.address), "--tls-replication", "yes", "--masterauth", files.credentials.password,
                "--tls-ca-cert-file", str(files.credentials.authority), "--appendfsync", "everysec"]

    return primary_with_replicas(replace(bench.site, credentials=files.credentials), bench.peer(), secured)


def start_always(bench: Bench) -> Deployment:
    """It has no TLS, because it would sync after each TLS record that it reads."""
    return primary_with_replicas(bench.site, bench.peer())


def limit_memory(deployment: Deployment) -> None:
    memory = deployment.leader().info("memory")
    counted = int(memory["used_memory"]) - int(memory["mem_not_counted_for_evict"])
    for node in deployment.nodes:
        node.ask("CONFIG", "SET", "maxmemory", str(counted + CACHE_BYTES))


def time_operation(leader: Node, node: Node, host: Host, operation: str, seconds: float) -> Latency:
    def waited() -> int:
        return int(leader.info("raft").get("raft_unchanged_replies_waited", 0))

    before = waited()
    said = output(raw_client("latency.py", host, node, operation, seconds), timeout_s=seconds + TIMEOUT_S)
    latencies = [float(line) for line in said.split()]
    return Latency(percentile(latencies, 0.5), latencies, waited() - before)


def report_operation(bench: Bench, scenario: Scenario, operation: str, taken: Mapping[str, Sequence[Latency]]) -> None:
    p50s = {side: [each.p50_ms for each in turns] for side, turns in taken.items()}
    # One turn has too few operations for a p99.
    pooled = {side: [ms for each in turns for ms in each.all_ms] for side, turns in taken.items()}
    cells = {side: f"{middle(p50s[side])} / {middle([percentile(pooled[side], 0.99)])}" for side in taken}
    waited = f"{sum(each.waited for each in taken[OURS]):,} of {len(pooled[OURS]):,}"
    line = (scenario.operations[operation], bench.row.title, *(cells.get(side, "") for side in SIDES),
            ratio(p50s[OURS], p50s[EVERYSEC]))
    bench.report(COLUMNS, *line)
    if operation not in WRITING:
        bench.detail(DETAIL_COLUMNS, *line[:2], waited)


def measure_commands(scenario: Scenario, bench: Bench) -> None:
    bench = in_zones(bench)
    ours = start_ours(bench)
    deployments = {EVERYSEC: start_everysec(bench, ours.files), OURS: ours, FOLLOWER: ours}
    if ALWAYS in scenario.sides:
        deployments[ALWAYS] = start_always(bench)
    leaders = {side: deployment.leader() for side, deployment in deployments.items()}
    follower = ours.follower()

    def take_turn(side: str, seconds: float) -> Turn:
        leader = leaders[side]
        node, host = (follower, follower.host) if side == FOLLOWER else (leader, leader.clients)
        with scenario.writers.writing(leader):
            latencies = {name: time_operation(leader, node, host, name, seconds) for name in scenario.operations}
        return Turn(max(each.p50_ms for each in latencies.values()), latencies)

    if scenario.removals == "evicted_keys":
        for side in scenario.sides:
            # A cluster evicts nothing until its leader knows that all members have the policy, so that is set well ahead.
            for node in deployments[side].nodes:
                node.ask("CONFIG", "SET", "maxmemory-policy", POLICY)
            # The limit must leave room for the keys of the operations, and for the writers' connections.
            take_turn(side, POLICY_LEAD_S)
            with scenario.writers.writing(leaders[side]):
                limit_memory(deployments[side])
    with ours.without_elections():
        taken = bench.alternate({side: partial(take_turn, side) for side in scenario.sides})
    for name in scenario.operations:
        report_operation(bench, scenario, name, {side: [each.latencies[name] for each in taken[side]] for side in taken})
    if scenario.removals and not all(int(leaders[side].info("stats")[scenario.removals]) for side in scenario.sides):
        raise Failure(f"a server has no {scenario.removals}")


def measure_application(client: Client, sides: Sequence[str], bench: Bench) -> None:
    bench = in_zones(bench)
    ours = start_ours(bench)
    always = start_always(bench)
    # Each side has its variant of `clients/turns.js`.
    set_ups = {EVERYSEC: (start_everysec(bench, ours.files), "tls"), ALWAYS: (always, ""), WAITAOF: (always, "waitaof"),
               OURS: (ours, "native")}
    program = Program(bench.site.stack, bench.site.network.clients, [*ours.credentials.environment(), *client()])
    turns = {side: partial(turn, BesideWriters(program.in_variant(variant), MODERATE), deployment, deployment.leader)
             for side, (deployment, variant) in set_ups.items() if side in sides}
    with ours.without_elections():
        samples = bench.alternate(turns)
    rates = {side: [sample.rate for sample in taken] for side, taken in samples.items()}
    bench.report(APPLICATION_COLUMNS, bench.row.title, *(middle(rates[side], "/s") if side in rates else "" for side in set_ups),
                 ratio(rates[OURS], rates[EVERYSEC]))


def illustrate(results: Results, directory: Path) -> str:
    sides = [side.replace("`", "") for side in (EVERYSEC, ALWAYS, OURS)]
    panels = {title: {side: 1000 * value_of(cell.split()[0]) for side, cell in zip(sides, cells, strict=False)}
              for title, writes, *cells in results.tables[COLUMNS] if writes == BUSY_TITLE}
    charts.draw(directory / CHART, panels=panels, sides=sides,
                title="Beside 10,000 writes a second of other keys: median latency in µs")
    return f"![The latency of commands that change nothing, beside other writers]({CHART})"


def commands(name: str, title: str, scenario: Scenario) -> Row:
    return Row(name, title, partial(measure_commands, scenario))


def application(name: str, title: str, client: Client, *more_sides: str, stretch: int = 1) -> Row:
    return Row(name, title, partial(measure_application, client, (EVERYSEC, ALWAYS, OURS, *more_sides)), [client], stretch=stretch)


def rq(workers: int) -> Client:
    return lambda: [*libraries.python("rq_workers.py"), str(workers)]


SUITE = Suite("mixed", "commands and applications beside other writers, and beside Redis with everysec; needs root", [
    commands("BUSY", BUSY_TITLE, Scenario(BUSY, WITNESS | UNCHANGING, SIDES)),
    commands("EXPIRING", "10,000 that expire",
             Scenario(Writers(BUSY.rate, NEW_KEYS, ["PX", "200"]), GET, removals="expired_keys")),
    commands("EVICTED", "10,000 that are evicted",
             Scenario(Writers(BUSY.rate, NEW_KEYS, ["EX", "3600"]), GET, removals="evicted_keys")),
    commands("WRITES", "2,000", Scenario(MODERATE, WRITING)),
    application("LOCK_1", "lock, one task", shared("lock", tasks=1), WAITAOF),
    application("LOCK", "lock", shared("lock"), WAITAOF),
    application("BULLMQ", "BullMQ", partial(libraries.node, "bullmq.js", "1", "50"), WAITAOF, stretch=JOB_STRETCH),
    application("RQ_1", "RQ, one worker", rq(1), stretch=JOB_STRETCH),
    application("RQ_8", "RQ, eight workers", rq(8), stretch=JOB_STRETCH),
], rounds=ROUNDS, seconds=SHORT_TURN_S, has_peer=True, needs_disk=True, illustrate=illustrate, illustration_needs=[charts.install])
