"""The processor time of every command, beside the cheapest peer and beside another build."""

import time
from argparse import Namespace
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import batched, chain, cycle, islice
from statistics import median

from harness.client import Refusal
from harness.deployments import Node
from harness.processes import Failure

from .. import charts, peers
from ..build import find_build
from ..suite import Bench, Results, Row, Suite
from ..table import middle, ratio, ratios
from .connection import exchange, pipeline, scalars
from .key_loads import KEY_LOADS
from .load import Command, Load, parse
from .lua_loads import LUA_LOADS
from .modes import MEMORY, start_ours, start_peer
from .server_loads import SERVER_LOADS
from .summary import EACH_ROW, MODE, TO_BASELINE, TO_PEER, WRITES, conclude, illustrate

KINDS = {**KEY_LOADS, "scripts": LUA_LOADS, "databases, clients, monitoring": SERVER_LOADS}
LOADS = list(chain.from_iterable(KINDS.values()))
OURS, BASELINE = "Holdfast", "baseline"
PIPELINE_COMMANDS_MAX = 64
# Requests and replies together. A longer pipeline would measure how buffers grow.
PIPELINE_BYTES_MAX = 256 << 10
# A turn goes round so many different pipelines, and so reaches thousands of keys.
PIPELINES = 32
FILLS_PER_PIPELINE = 100
# The turn of the slowest side takes at most this many times --seconds.
STRETCH_MAX = 4
# The kernel adds a thread's time to that of its process when the thread sleeps.
SETTLE_S = 0.001


class Side:
    """A server that holds the data of a load. Raises `Refusal` if it answers the fill or the cycle with an error."""

    def __init__(self, node: Node, load: Load, keys: int) -> None:
        self.node, self.load, self.keys = node, load, keys
        self.client = node.connect()
        # The wait for its start may have got LOADING.
        self.earlier_errors = node.info("errorstats")
        self.kept: dict[str, bytes] = {}
        self.commands = parse(load.cycle)
        self.fill()
        request = pipeline(self.cycle(0))
        scalars(exchange(self.client, request))
        replies = exchange(self.client, request)
        scalars(replies)
        self.cycle_s, self.cycle_bytes = self.spend([request]), len(request) + len(replies)

    def spend(self, requests: Iterable[bytes]) -> float:
        """Returns the seconds of processor time that all threads take for these pipelines. Unlike the time that passes,
        it hardly depends on what else the machine does."""
        time.sleep(SETTLE_S)
        before = self.node.processor_s()
        for request in requests:
            exchange(self.client, request)
        time.sleep(SETTLE_S)
        return self.node.processor_s() - before

    def expand(self, words: Sequence[str], key: int) -> Command:
        return self.load.data.expand(words, {**self.kept, "N": b"%d" % key})

    def cycle(self, nth: int) -> list[Command]:
        return [self.expand(words, nth % self.keys) for words in self.commands]

    def fill(self) -> None:
        for words in parse(self.load.data.fill):
            if words[1:2] == ["="]:
                self.kept[words[0]] = scalars(exchange(self.client, pipeline([self.expand(words[2:], 0)])))[0]
                continue
            for keys in batched(range(self.keys), FILLS_PER_PIPELINE, strict=False):
                scalars(exchange(self.client, pipeline(self.expand(words, key) for key in keys)))

    def prepare(self, cycles: int) -> float:
        """Makes pipelines of so many cycles. Returns the seconds that one takes."""
        self.pipeline_commands = cycles * len(self.commands)
        firsts = range(0, min(self.keys, PIPELINES * cycles), cycles)
        self.pipelines = [pipeline(command for nth in range(first, first + cycles) for command in self.cycle(nth))
                          for first in firsts]
        return self.spend(self.pipelines) / len(self.pipelines)

    def turn(self, pipelines: int) -> float:
        """Returns the processor time of all threads for one command, in µs."""
        return self.spend(islice(cycle(self.pipelines), pipelines)) * 1e6 / (pipelines * self.pipeline_commands)

    def changes(self) -> int:
        return int(self.node.info("persistence")["rdb_changes_since_last_save"])

    def require_no_errors(self) -> None:
        if (errors := self.node.info("errorstats")) != self.earlier_errors:
            raise Failure(f"{self.node.command[0]} has answered with errors: {errors}")


def programs(bench: Bench) -> dict[str, list[str]]:
    """Returns the command of each side, by its name."""
    found = {peers.release(program): [program] for program in map(peers.program, bench.options.peers.split())}
    bench.results.releases.update(found)
    if bench.options.baseline:
        if BASELINE not in bench.results.remembered:
            bench.results.remembered[BASELINE] = find_build(bench.options.baseline)
        build = bench.results.remembered[BASELINE]
        bench.results.releases.add(f"{BASELINE}: profile `{build.profile}`, commit {build.commit}")
        found[BASELINE] = [build.program, *bench.ours()[1:]]
    return {**found, OURS: bench.ours()}


def leave_out(bench: Bench, name: str, refusal: Refusal) -> None:
    """Notes the error of a server that refuses a row. Ours must not refuse it."""
    if name == OURS:
        raise refusal
    bench.detail(("left out of", "server", "its error"), bench.row.name, name, str(refusal)[:60])


def start(bench: Bench, load: Load, commands: Mapping[str, Sequence[str]]) -> dict[str, Side]:
    """Leaves out the servers that refuse the load."""
    keys = bench.scaled(load.data.keys) if load.data.is_scaled else load.data.keys
    sides = {}
    for name, command in commands.items():
        begin = start_ours if name in (OURS, BASELINE) else start_peer
        try:
            sides[name] = Side(begin(bench, [*command, *load.data.directives]), load, keys)
        except Refusal as refusal:
            leave_out(bench, name, refusal)
    return sides


def cycles_per_pipeline(bench: Bench, load: Load, sides: Mapping[str, Side]) -> int:
    """Slow or large commands get shorter pipelines. Servers in memory decide that, so that all modes have the same ones."""
    if bench.options.mode != MEMORY:
        options = Namespace(**{**vars(bench.options), "mode": MEMORY})
        commands = programs(bench)
        with replace(bench, options=options, results=Results()).apart() as in_memory:
            return cycles_per_pipeline(in_memory, load, start(in_memory, load, commands))
    return max(1, min(PIPELINE_COMMANDS_MAX // len(sides[OURS].commands),
                      PIPELINE_BYTES_MAX // max(side.cycle_bytes for side in sides.values()),
                      int(STRETCH_MAX * bench.options.seconds / max(side.cycle_s for side in sides.values()))))


def measure(kind: str, load: Load, bench: Bench) -> None:
    commands, seconds = programs(bench), bench.options.seconds
    bench.results.remembered[MODE] = bench.options.mode
    sides = start(bench, load, commands)
    cycles = cycles_per_pipeline(bench, load, sides)
    times = [side.prepare(cycles) for side in sides.values()]
    pipelines = max(1, int(seconds / max(min(times), max(times) / STRETCH_MAX)))
    changes = sides[OURS].changes()
    found = bench.rounds({name: partial(side.turn, pipelines) for name, side in sides.items()})
    if sides[OURS].changes() != changes:
        bench.results.remembered.setdefault(WRITES, set()).add(load.name)
    for side in sides.values():
        side.require_no_errors()
    compare(bench, kind, EACH_ROW, list(commands), found)


def compare(bench: Bench, kind: str, unit: str, names: Sequence[str], found: Mapping[str, Sequence[float]]) -> None:
    """Notes the times of each side in the bench's row, and their ratios for the summary."""
    cheapest = min(found.keys() - {OURS, BASELINE}, key=lambda name: median(found[name]), default="")
    quotients = []
    for column, other in (TO_PEER, cheapest), (TO_BASELINE, BASELINE):
        quotients.append(ratio(found[OURS], found[other]) if other in found else "")
        if other in found:
            by_kind = bench.results.remembered.setdefault(column, {})
            by_kind.setdefault(kind, {})[bench.row.name] = median(ratios(found[OURS], found[other]))
    cells = [bench.row.name, *(middle(found[name]) if name in found else "" for name in names), *quotients]
    bench.detail((unit, *names, TO_PEER, TO_BASELINE), *cells)
    print(f"  {' | '.join(cells)}", flush=True)


SUITE = Suite("commands", "the processor time of every command, beside Redis and Valkey, or another build",
              [Row(load.name, load.cycle[:100], partial(measure, kind, load), aliases=list(load.command_names()))
               for kind, loads in KINDS.items() for load in loads],
              rounds=15, seconds=0.004, has_peers=True, conclude=conclude, illustrate=illustrate, illustration_needs=[charts.install])
