"""The rows of the suite `locks` that put the same load on redlock-client, rslock and redsync, over five servers."""

import re
import secrets
import signal
import time
from collections import Counter
from collections.abc import Sequence
from dataclasses import dataclass
from functools import cache, partial
from itertools import pairwise
from math import isnan, nan
from pathlib import Path
from statistics import mean
from typing import NamedTuple

from harness.deployments import Node
from harness.processes import ROOT, Failure, output

from .. import charts
from ..libraries import PEERS, cargo, install
from ..suite import Bench, Results, Row
from ..table import middle, value_of

SERVERS = 5
# The drivers' TTL, and the second by which Redis may overstate its uptime. Younger servers count only together.
SERVER_AGE_S = 11
# Some libraries then need seconds for a grant.
FAULT_STRETCH = 10
LIBRARIES = ["rslock", "redsync", "redlock-client"]
SOURCE = ROOT / "benches/lock-load"
CHART = "redlock.png"
COLUMNS = ("", "library", "grants", "µs to the next grant", "fairness")
DETAIL_COLUMNS = ("", "library", "commands of the busiest server for a grant")


@dataclass(frozen=True)
class Load:
    clients: int = 1
    hold_ms: int = 0
    pause_ms: int = 0
    # What the first server gets before the clients start.
    fault: signal.Signals | None = None
    on_redis: bool = False


class Grant(NamedTuple):
    client: int
    granted_us: int
    released_us: int


class Figures(NamedTuple):
    """A figure is NaN if there were too few grants or clients for it."""

    rate: float
    gap_us: float = nan
    commands: float = nan
    fairness: float = nan


@cache
def drivers() -> dict[str, list[str]]:
    built = cargo(manifest="benches/lock-load/Cargo.toml", target=PEERS / "lock-load")
    install("redsync", "go", "build", "-C", str(SOURCE / "redsync"), "-o", str(built / "redsync"))
    return {name: [str(built / name)] if name == "redsync" else [str(built / "lock-load"), name] for name in LIBRARIES}


def releases() -> list[str]:
    rslock = re.findall(r'name = "rslock"\nversion = "(.+)"', (SOURCE / "Cargo.lock").read_text())
    redsync = re.findall(r"redsync/v4 v(\S+)", (SOURCE / "redsync/go.mod").read_text())
    return [f"rslock {rslock[0]}", f"redsync {redsync[0]}"]


def commands(nodes: Sequence[Node]) -> list[int]:
    return [int(node.info("stats")["total_commands_processed"]) for node in nodes]


def turn(driver: Sequence[str], load: Load, nodes: Sequence[Node], seconds: float) -> Figures:
    healthy = nodes[1:] if load.fault else nodes
    before = commands(healthy)
    # A driver may end while it holds its lock, so each turn has a new key.
    arguments = (secrets.token_hex(4), load.clients, round(seconds * 1000), load.hold_ms, load.pause_ms)
    said = output([*driver, *map(str, arguments), *(node.address for node in nodes)])
    busiest = max(after - earlier for after, earlier in zip(commands(healthy), before, strict=True))
    grants = sorted((Grant(*map(int, line.split())) for line in said.splitlines()), key=lambda grant: grant.granted_us)
    gaps = [later.granted_us - earlier.released_us for earlier, later in pairwise(grants)]
    if not gaps:
        return Figures(len(grants) / seconds)
    if min(gaps) < 0:
        raise Failure(f"two clients of {driver[-1]} held the lock at once")
    squares = sum(count ** 2 for count in Counter(grant.client for grant in grants).values())
    fairness = len(grants) ** 2 / (load.clients * squares) if load.clients > 1 else nan
    return Figures(len(grants) / seconds, mean(gaps), busiest / len(grants), fairness)


def measure(load: Load, bench: Bench) -> None:
    command = bench.peer() if load.on_redis or bench.options.on_redis else bench.ours()
    nodes = [bench.server(command).leader() for _ in range(SERVERS)]
    time.sleep(SERVER_AGE_S)
    if load.fault:
        nodes[0].process.send_signal(load.fault)
    bench.results.releases.update(releases())
    found = bench.alternate({name: partial(turn, driver, load, nodes) for name, driver in drivers().items()})
    for name, rounds in found.items():
        rates, *others = zip(*rounds, strict=True)
        gap_us, commands_each, fairness = ("" if any(map(isnan, figures)) else middle(figures) for figures in others)
        bench.report(COLUMNS, bench.row.title, name, middle(rates, "/s"), gap_us, fairness)
        bench.detail(DETAIL_COLUMNS, bench.row.title, name, commands_each)


def illustrate(results: Results, directory: Path) -> str:
    panels: dict[str, dict[str, float]] = {}
    for title, library, rate, *_ in results.tables[COLUMNS]:
        panels.setdefault(title, {})[library] = value_of(rate)
    charts.draw(directory / CHART, panels=panels, sides=LIBRARIES,
                title="RedLock on five servers: grants per second, each load on its own scale")
    return f"![Grants per second of three RedLock libraries]({CHART})"


ROWS = [Row(name, title, partial(measure, load), [drivers], ["redlock"], FAULT_STRETCH if load.fault else 1) for name, title, load in (
    ("uncontended", "one client", Load()),
    ("contended", "eight clients", Load(clients=8, hold_ms=1)),
    ("pausing", "eight clients that pause", Load(clients=8, hold_ms=1, pause_ms=5)),
    ("contended-redis", "eight clients, on Redis", Load(clients=8, hold_ms=1, on_redis=True)),
    ("dead", "one client, a server is dead", Load(fault=signal.SIGKILL)),
    ("hung", "one client, a server hangs", Load(fault=signal.SIGSTOP)),
)]
