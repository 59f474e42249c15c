"""What a suite is, and the bench on which each of its rows starts servers, takes turns and reports."""

import shlex
import tempfile
from argparse import Namespace
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from fnmatch import fnmatchcase
from pathlib import Path
from typing import Any

from harness import network
from harness.deployments import Cluster, Deployment, Site, one_server, slow_syncs

from . import peers
from .table import Tables, middle, number, ratio
from .turns import Turns

WARM_UP_S = 0.5
# Two equally fast builds agree within a tenth in so many turns of this length.
SHORT_ROUNDS = 31
SHORT_TURN_S = 0.2
# A load with longer turns gets fewer of them, down to this.
ROUNDS_MIN = 9


@dataclass(frozen=True)
class Row:
    """One measurement. It starts servers of its own, so it does not depend on the rows before it."""

    name: str
    title: str
    measure: Callable[[Bench], None]
    # Each installs or builds something. They run before anything is measured.
    needs: Sequence[Callable[[], object]] = ()
    # Further names by which --only chooses it.
    aliases: Sequence[str] = ()
    # Its turns must be so many times as long as those of its suite, because one operation takes long.
    stretch: int = 1

    def adapt(self, options: Namespace) -> Namespace:
        rounds = max(options.rounds // self.stretch, min(options.rounds, ROUNDS_MIN))
        return Namespace(**{**vars(options), "rounds": rounds, "seconds": options.seconds * self.stretch})

    def matches(self, only: str) -> bool:
        return any(fnmatchcase(name, glob) for name in (self.name, *self.aliases) for glob in only.split(","))


@dataclass(frozen=True)
class Suite:
    name: str
    summary: str
    rows: Sequence[Row]
    # For loads that allow no short turns.
    rounds: int = 5
    seconds: float = 2
    # Otherwise a round lasts until its requests are done.
    is_timed: bool = True
    # It needs the server of --against.
    has_peer: bool = False
    # It needs the servers of --peers.
    has_peers: bool = False
    # Its figures are meaningless unless a sync reaches a disk.
    needs_disk: bool = False
    # Adds what follows from all rows together.
    conclude: Callable[[Results], None] | None = None
    # Draws a picture from its results, and returns the Markdown that shows it on the page in that directory.
    illustrate: Callable[[Results, Path], str] | None = None
    illustration_needs: Sequence[Callable[[], object]] = ()


@dataclass
class Results:
    """What a run of a suite has found."""

    tables: Tables = field(default_factory=dict)
    # Figures that explain a result. They are printed, but the page leaves them out.
    details: Tables = field(default_factory=dict)
    # The figures of each turn, for --json.
    rounds: list[dict[str, Any]] = field(default_factory=list)
    # Figures over time, by panel and by side.
    series: dict[str, dict[str, list[float]]] = field(default_factory=dict)
    releases: set[str] = field(default_factory=set)
    failed: list[str] = field(default_factory=list)
    turns: Turns = field(default_factory=Turns)
    disturbance: str = ""
    # What one row has found out for the next.
    remembered: dict[object, Any] = field(default_factory=dict)


def named(figure: Any) -> dict[str, float]:
    return figure._asdict() if hasattr(figure, "_asdict") else {"value": figure}


@dataclass(frozen=True)
class Bench:
    options: Namespace
    results: Results
    row: Row
    site: Site
    # The words before each server's command.
    disk: Sequence[str] = ()

    @contextmanager
    def apart(self) -> Iterator[Bench]:
        """Returns a bench whose servers and files end with the block."""
        with tempfile.TemporaryDirectory(prefix="holdfast-bench-", dir=self.site.directory) as place, ExitStack() as stack:
            yield replace(self, site=Site(stack, Path(place), self.site.network))

    def delayed(self, link_ms: int, sync_ms: int = 0) -> Bench:
        """Returns a bench with that delay each way between its nodes, and with syncs that take longer."""
        hosts = network.delayed(self.site.stack, self.site.directory, link_ms)
        disk = slow_syncs(self.site.directory, sync_ms) if sync_ms else ()
        return replace(self, site=replace(self.site, network=hosts), disk=disk)

    def ours(self, *directives: str) -> list[str]:
        return [*self.disk, self.options.ours, *directives, *shlex.split(self.options.ours_args)]

    def peer(self, *directives: str) -> list[str]:
        server = peers.program(self.options.against)
        self.results.releases.add(peers.release(server))
        return [*self.disk, server, *directives]

    @property
    def peer_name(self) -> str:
        return peers.release(peers.program(self.options.against)).split()[0]

    def server(self, command: Sequence[str]) -> Deployment:
        return one_server(self.site, command)

    def cluster(self, *directives: str, groups: int = 1, nodes: int = network.NODES) -> Cluster:
        site = self.site if nodes == network.NODES else replace(self.site, network=network.loopback(nodes))
        return Cluster(site, self.ours(*directives), groups)

    def scaled(self, size: int) -> int:
        return max(1, round(size * self.options.scale))

    def rounds[Figure](self, turns: Mapping[str, Callable[[], Figure]]) -> dict[str, list[Figure]]:
        """Takes each turn once in each round."""
        figures: dict[str, list[Figure]] = {name: [] for name in turns}
        for nth in range(1, self.options.rounds + 1):
            for name, figure in self.results.turns.take_round(turns).items():
                figures[name].append(figure)
            latest = {name: named(taken[-1]) for name, taken in figures.items()}
            self.results.rounds.append({"row": self.row.name, "round": nth, "turns": latest})
            shown = (f"{name} {number(next(iter(values.values())))}" for name, values in latest.items())
            print(f"  {nth}/{self.options.rounds}: {'; '.join(shown)}", flush=True)
        return figures

    def alternate[Figure](self, turns: Mapping[str, Callable[[float], Figure]]) -> dict[str, list[Figure]]:
        """The same after a warm-up, for turns that take their length in seconds."""
        def timed(turn: Callable[[float], Figure]) -> Callable[[], Figure]:
            turn(WARM_UP_S)
            return lambda: turn(self.options.seconds)

        return self.rounds({name: timed(turn) for name, turn in turns.items()})

    def report(self, columns: Sequence[str], *cells: str) -> None:
        """Adds a line to the table with these columns."""
        self.results.tables.setdefault(tuple(columns), []).append(list(cells))
        print(f"  {' | '.join(cells)}", flush=True)

    def detail(self, columns: Sequence[str], *cells: str) -> None:
        """Adds a line to a table that is printed at the end, but not written to the page."""
        self.results.details.setdefault(tuple(columns), []).append(list(cells))

    def compare(self, sides: tuple[str, str], what: str, baseline: Iterable[float], ours: Iterable[float]) -> None:
        """Reports the figures of two sides by round, and the ratio of the second to the first."""
        first, second = list(baseline), list(ours)
        self.report(("", *sides, "ratio"), what, middle(first), middle(second), ratio(second, first))
