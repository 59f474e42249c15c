"""Builds of Holdfast beside the first of them: what a change or a profile costs or gains."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from harness.deployments import Cluster

from .. import commands
from ..build import UNKNOWN, find_build
from ..commands import KEY, RANDOM, SET, Case, Side, side_by_side, strings
from ..loads import Set, turn
from ..suite import Bench, Row, Suite
from .server import KEYS, bytes_each, string
from .zones import in_zones

COMMANDS = {"SET": SET, "GET": f"GET {KEY}", "INCR": f"INCR counter:{RANDOM}"}
# Where the clients connect, and the depths of their pipelines.
PLACES = {"single": (1, 16, 64), "leader": (1, 16), "follower": (1, 16)}


def builds(bench: Bench) -> dict[str, list[str]]:
    """Returns the command of each build, by its profile, or by its number if the profiles do not tell them apart."""
    found = [find_build(server, bench.options.profile) for server in bench.options.builds]
    names = [build.profile for build in found]
    if UNKNOWN in names or len(set(names)) < len(names):
        names = ["old", "new"] if len(found) == 2 else [f"build {nth + 1}" for nth in range(len(found))]
    # The caption begins with the first build.
    bench.results.releases.update(f"{name}: profile `{build.profile}`, commit {build.commit}"
                                  for name, build in zip(names[1:], found[1:]))
    _, *directives = bench.ours()
    return {name: [build.program, *directives] for name, build in zip(names, found)}


def measure_speed(place: str, case: Case, bench: Bench) -> None:
    def start(command: Sequence[str]) -> Side:
        if place == "single":
            return Side(bench.server(command), case)
        cluster = Cluster(bench.site, command)
        return Side(cluster, case, getattr(cluster, place)())

    found = side_by_side(bench, {name: start(command) for name, command in builds(bench).items()})
    first, *others = found
    for name in others:
        commands.report(bench, (first, name), bench.row.name, found[first], found[name])


def measure_in_zones(clients: int, bench: Bench) -> None:
    zones, load = in_zones(bench), Set(16, 100_000, clients=clients)
    clusters = {name: Cluster(zones.site, [*zones.disk, *command]) for name, command in builds(bench).items()}
    found = bench.alternate({name: partial(turn, load, cluster, cluster.leader) for name, cluster in clusters.items()})
    first, *others = found
    for name in others:
        bench.compare((first, name), bench.row.title, *([sample.rate for sample in found[side]] for side in (first, name)))


def measure_memory(bench: Bench) -> None:
    found = {name: [bytes_each(bench, command, KEYS, string)] for name, command in builds(bench).items()}
    first, *others = found
    for name in others:
        bench.compare((first, name), bench.row.title, found[first], found[name])


SUITE = Suite("builds", "the profiles quick and dist beside release; `builds OLD NEW…` compares given servers", [
    *(Row(f"{place} {name} P{depth}", f"{name} at pipeline {depth}",
          partial(measure_speed, place, Case(command, depth, fill=strings if name == "GET" else None)))
      for place, depths in PLACES.items() for depth in depths for name, command in COMMANDS.items()),
    Row("zones SET alone", "SETs per second in three zones, one client", partial(measure_in_zones, 1)),
    Row("zones SET", "SETs per second in three zones, 50 clients", partial(measure_in_zones, 50)),
    Row("memory", "resident bytes for a string of 16 bytes", measure_memory),
])
