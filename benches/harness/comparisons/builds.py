"""Two builds of Holdfast side by side: what a change costs or gains."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from .. import commands, peers
from ..commands import KEY, RANDOM, SET, Case, Side, side_by_side, strings
from ..deployments import Cluster
from ..suite import Bench, Row, Suite
from .server import KEYS, bytes_each, string

SIDES = ("old", "new")
COMMANDS = {"SET": SET, "GET": f"GET {KEY}", "INCR": f"INCR counter:{RANDOM}"}
# Where the clients connect, and the depths of their pipelines.
PLACES = {"single": (1, 16, 64), "leader": (1, 16), "follower": (1, 16)}


def builds(bench: Bench) -> dict[str, list[str]]:
    new, *directives = bench.ours()
    return {"old": [peers.program(bench.options.old), *directives], "new": [new, *directives]}


def measure_speed(place: str, case: Case, bench: Bench) -> None:
    def start(command: Sequence[str]) -> Side:
        if place == "single":
            return Side(bench.server(command), case)
        cluster = Cluster(bench.site, command)
        return Side(cluster, case, getattr(cluster, place)())

    found = side_by_side(bench, {name: start(command) for name, command in builds(bench).items()})
    commands.report(bench, SIDES, bench.row.name, found["old"], found["new"])


def measure_memory(bench: Bench) -> None:
    old, new = (bytes_each(bench, command, KEYS, string) for command in builds(bench).values())
    bench.compare(SIDES, bench.row.title, [old], [new])


SUITE = Suite("builds", "`builds OLD NEW`: two builds of Holdfast, on one server and on three nodes", [
    *(Row(f"{place} {name} P{depth}", f"{name} at pipeline {depth}",
          partial(measure_speed, place, Case(command, depth, fill=strings if name == "GET" else None)))
      for place, depths in PLACES.items() for depth in depths for name, command in COMMANDS.items()),
    Row("memory", "resident bytes for a string of 16 bytes", measure_memory),
], rounds=5)
