"""Reply times at half the greatest rate, in an open loop, as a table and as pictures."""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

from .. import charts, libraries
from ..commands import RANDOM, SET, Case, Side
from ..deployments import SYNCED, Deployment
from ..loads import CLIENTS
from ..processes import TIMEOUT_S, output
from ..suite import Bench, Row, Suite
from ..table import number

COMMANDS = {"SET": SET, "GET": f"GET key:{RANDOM}", "LOCK.ACQUIRE": f"LOCK.ACQUIRE lock:{RANDOM} me 100"}
# Directives of one server, or None for a cluster.
PLACES = {"memory": [], "journal": SYNCED, "cluster": None}
PERCENTILES = ("p50", "p90", "p99", "p99.9", "p99.99", "max")
PICTURES = libraries.TARGET / "latency"

build = partial(libraries.cargo, "-p", "holdfast-benches", "--bin", "steady-load")


class Times(NamedTuple):
    p999_us: float
    percentiles_us: list[float]
    # Pairs of µs and a number of replies.
    histogram: list[tuple[float, int]]


def steady_load(server: Deployment, command: str, rate: float, seconds: float) -> Times:
    said = output([str(build() / "steady-load"), server.leader().address, str(CLIENTS), str(rate), str(seconds),
                   *command.replace(RANDOM, "__rand__").split()], timeout_s=seconds + TIMEOUT_S)
    lines = [line.split() for line in said.splitlines()]
    found = {line[0]: float(line[1]) for line in lines}
    return Times(found["p99.9"], [found[name] for name in PERCENTILES],
                 [(float(line[1]), int(line[2])) for line in lines if line[0] == "us"])


def measure(place: str, bench: Bench) -> None:
    name, directives = bench.row.name, PLACES[place]
    servers = {"Holdfast": bench.cluster() if directives is None else bench.server(bench.ours(*directives))}
    if directives is not None and name != "LOCK.ACQUIRE":
        servers[bench.peer_name] = bench.server(bench.peer(*directives))
    rate = min(Side(server, Case(COMMANDS[name])).trial_rate() for server in servers.values()) / 2
    found = bench.alternate({side: partial(steady_load, server, COMMANDS[name], rate) for side, server in servers.items()})
    # The round with the median p99.9 is shown.
    shown = {side: sorted(rounds)[len(rounds) // 2] for side, rounds in found.items()}
    for side, times in shown.items():
        bench.report(("µs", "server", "rate", *PERCENTILES), bench.row.title, side, f"{number(rate)}/s",
                     *map(number, times.percentiles_us))
    PICTURES.mkdir(parents=True, exist_ok=True)
    charts.draw("tails", path := PICTURES / f"latency-{place}-{name}.svg", title=f"{bench.row.title}, {rate:,.0f} per second",
                histograms={side: times.histogram for side, times in shown.items()})
    print(f"  picture: {path}")


SUITE = Suite("latency", "reply times at half the greatest rate, with pictures", [
    Row(name, f"{name}, {place}", partial(measure, place), [build, charts.install]) for place in PLACES for name in COMMANDS
], seconds=2, has_peer=True)
