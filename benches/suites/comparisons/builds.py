"""Builds of Holdfast beside the first of them: what a change or a profile costs or gains."""

import time
from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from harness.deployments import Cluster, Node
from harness.network import loopback
from harness.processes import wait_until

from .. import commands, libraries
from ..build import UNKNOWN, find_build
from ..commands import KEY, RANDOM, SET, Case, Side, side_by_side, strings
from ..loads import Program, Set, turn
from ..suite import SHORT_ROUNDS, SHORT_TURN_S, Bench, Row, Suite
from ..table import middle, ratio
from .server import COMPARE_AND_DELETE, KEYS, bytes_each, string
from .zones import JOB_STRETCH, Client, in_zones

COMMANDS = {"SET": SET, "GET": f"GET {KEY}", "INCR": f"INCR counter:{RANDOM}"}
# Where the clients connect, and the depths of their pipelines.
PLACES = {"single": (1, 16, 64), "leader": (1, 16), "follower": (1, 16)}
QUEUES: dict[str, Client] = {"BullMQ": partial(libraries.node, "bullmq.js", "1", "50"),
                             "Celery": partial(libraries.python, "celery_tasks.py")}


def builds(bench: Bench) -> dict[str, list[str]]:
    """Returns the command of each build, by its profile, or by its number if the profiles do not tell them apart."""
    found = [find_build(server, bench.options.profile) for server in bench.options.builds]
    names = [build.profile for build in found]
    if UNKNOWN in names or len(set(names)) < len(names):
        names = ["old", "new"] if len(found) == 2 else [f"build {nth + 1}" for nth in range(len(found))]
    # The caption begins with the first build.
    bench.results.releases.update(f"{name}: profile `{build.profile}`, commit {build.commit}"
                                  for name, build in zip(names[1:], found[1:], strict=True))
    _, *directives = bench.ours()
    return {name: [build.program, *directives] for name, build in zip(names, found, strict=True)}


def measure_speed(place: str, case: Case, bench: Bench) -> None:
    def start(command: Sequence[str]) -> Side:
        if place == "single":
            return Side(bench.server(command), case)
        cluster = Cluster(bench.site, command)
        return Side(cluster, case, getattr(cluster, place)())

    found = side_by_side(bench, {name: start(command) for name, command in builds(bench).items()})
    first, *others = found
    for name in others:
        commands.report(bench, (first, name), bench.row.title, found[first], found[name])


def measure_in_zones(clients: int, bench: Bench) -> None:
    zones, load = in_zones(bench), Set(16, 100_000, clients=clients)
    clusters = {name: Cluster(zones.site, [*zones.disk, *command]) for name, command in builds(bench).items()}
    found = bench.alternate({name: partial(turn, load, cluster, cluster.leader) for name, cluster in clusters.items()})
    first, *others = found
    for name in others:
        bench.compare((first, name), bench.row.title, *([sample.rate for sample in found[side]] for side in (first, name)))


def measure_jobs(place: str, client: Client, bench: Bench) -> None:
    load = Program(bench.site.stack, bench.site.network.clients, client())
    start = bench.server if place == "single" else partial(Cluster, bench.site)
    sides = {name: start(command) for name, command in builds(bench).items()}
    found = bench.alternate({name: partial(turn, load, side, side.leader) for name, side in sides.items()})
    first, *others = found
    for name in others:
        (their_rates, their_times, _), (rates, times, _) = (zip(*found[side], strict=True) for side in (first, name))
        bench.report(commands.columns(first, name), bench.row.title, middle(their_rates, "/s"), middle(rates, "/s"),
                     ratio(rates, their_rates), "", ratio(times, their_times))


def restart_ms(node: Node, keys: str) -> float:
    node.kill()
    began = time.monotonic()
    node.start()
    wait_until("the node has its data", lambda: node.ask("DBSIZE") == keys)
    return 1000 * (time.monotonic() - began)


def measure_restart(bench: Bench) -> None:
    """Half of the keys are in the snapshot of a lone member, and half in its log."""
    half = bench.scaled(KEYS // 4)
    nodes = {}
    for name, command in builds(bench).items():
        cluster = Cluster(replace(bench.site, network=loopback(1)), command)
        node = nodes[name] = cluster.leader()
        node.connect().pipeline(map(string, range(half)))
        node.ask("BGREWRITEAOF")
        cluster.rest()
        node.connect().pipeline(map(string, range(half, 2 * half)))
    found = bench.rounds({name: partial(restart_ms, node, str(2 * half)) for name, node in nodes.items()})
    first, *others = found
    for name in others:
        bench.compare((first, name), bench.row.title, found[first], found[name])


def measure_memory(bench: Bench) -> None:
    found = {name: [bytes_each(bench, command, KEYS, string)] for name, command in builds(bench).items()}
    first, *others = found
    for name in others:
        bench.compare((first, name), bench.row.title, found[first], found[name])


SUITE = Suite("builds", "the profiles quick and dist beside release; `builds OLD NEW…` compares given servers", [
    Row("leader SET alone", "leader: SET, one client", partial(measure_speed, "leader", Case(SET, clients=1))),
    *(Row(f"{place} {name} P{depth}", f"{place}: {name}, pipeline {depth}",
          partial(measure_speed, place, Case(command, depth, fill=strings if name == "GET" else None)))
      for place, depths in PLACES.items() for depth in depths for name, command in COMMANDS.items()),
    Row("single EVAL P16", "single: a script, pipeline 16",
        partial(measure_speed, "single", Case(f'EVAL "{COMPARE_AND_DELETE}" 1 {KEY} owner', 16))),
    *(Row(f"{place} {name}", f"{place}: {name}", partial(measure_jobs, place, client), [client], stretch=JOB_STRETCH)
      for place in ("single", "leader") for name, client in QUEUES.items()),
    Row("restart", "ms for a restart with 500,000 keys", measure_restart, stretch=JOB_STRETCH),
    Row("zones SET alone", "SETs per second in three zones, one client", partial(measure_in_zones, 1)),
    Row("zones SET", "SETs per second in three zones, 50 clients", partial(measure_in_zones, 50)),
    Row("memory", "resident bytes for a string of 16 bytes", measure_memory),
], rounds=SHORT_ROUNDS, seconds=SHORT_TURN_S)
