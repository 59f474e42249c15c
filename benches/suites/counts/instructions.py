"""The instructions and allocations of one command at the node that has the clients, counted by callgrind."""

import shutil
import tempfile
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from functools import partial
from hashlib import sha1
from pathlib import Path
from typing import NamedTuple

from harness.deployments import SYNCED, Cluster, Node
from harness.processes import Failure, output

from ..suite import Bench, Row, Suite
from ..tls import TlsPort

# The difference of two runs leaves out what connecting costs.
SHORT_RUN, LONG_RUN = 4_000, 20_000
# A node under callgrind is some fifty times slower, and must not lose its leadership for that.
PATIENT = ["--raft-election-timeout", "5000", "--raft-wait-timeout", "60000"]
# Nor may fewer clients fit into a turn, because each entry would then have fewer writes.
SLOWED = ["env", "HOLDFAST_PROFILER_SLOWDOWN=50"]
ALLOCATORS = {f"mi_{name}{suffix}" for name in ("malloc", "zalloc", "realloc") for suffix in ("", "_aligned")}
VALUE = "x" * 100
SCRIPT = "return redis.call('set', KEYS[1], ARGV[1])"
PLACES = ("one server", "leader", "follower")
# The page shows the instructions of these loads.
TABULATED = ("SET", "GET", "EVALSHA", "LOCK.ACQUIRE", "SET, TLS")
USER, PASSWORD = "application", "benchmark"
# The user is restricted, so that commands and keys are really checked.
RULES = ["on", f">{PASSWORD}", "~key*", "+@read", "+@write", "+@connection", "+config|get"]


class Counts(NamedTuple):
    instructions: float
    allocations: float


@dataclass(frozen=True)
class Work:
    # What a client sends at once, and then waits for.
    commands: Sequence[Sequence[str]]
    clients: int = 50
    # Further options of redis-benchmark.
    options: Sequence[str] = ()

    def run(self, node: Node, count: int) -> None:
        if len(self.commands) == 1:
            load = ["-c", str(self.clients), "-n", str(count), "-r", "1000000000"]
            node.benchmark([*self.options, *load, *self.commands[0]], node.host)
            return

        # redis-benchmark has no transactions.
        def repeat(_: int) -> None:
            with node.connect() as client:
                for _ in range(count // self.clients):
                    client.send(*self.commands)
                    client.read(len(self.commands))

        with ThreadPoolExecutor(self.clients) as pool:
            list(pool.map(repeat, range(self.clients)))


def read_profile(profile: Path) -> Counts:
    instructions = allocations = 0
    caller = callee = ""
    for line in profile.read_text(errors="replace").splitlines():
        if line.startswith("totals:"):
            instructions = int(line.split()[1])
        elif line.startswith("fn="):
            caller = line.removeprefix("fn=")
        elif line.startswith("cfn="):
            callee = line.removeprefix("cfn=")
        elif line.startswith("calls=") and callee in ALLOCATORS and not caller.lstrip("_").startswith("mi_"):
            allocations += int(line.removeprefix("calls=").split()[0])
    if not allocations:
        raise Failure("the profile names no allocator: measure a server that has its symbols")
    return Counts(instructions, allocations)


def count(work: Work, node: Node, profiles: Path, commands: int) -> Counts:
    output(["callgrind_control", "--zero", str(node.process.pid)])
    work.run(node, commands)
    output(["callgrind_control", "--dump", str(node.process.pid)])
    return read_profile(max(profiles.glob("profile.*"), key=lambda path: int(path.suffix[1:])))


def start(place: str, bench: Bench, profiles: Path, tls: TlsPort) -> Node:
    callgrind = ["valgrind", "--tool=callgrind", "--compress-strings=no", f"--callgrind-out-file={profiles}/profile"]
    if place == "one server":
        return bench.server([*callgrind, *bench.ours(*SYNCED, *tls.directives)]).leader()
    nth = 0 if place == "leader" else 2
    counted = [*SLOWED, *callgrind, *bench.ours(*PATIENT, *tls.directives)]
    return Cluster(bench.site, bench.ours(*PATIENT), overrides={nth: counted}).nodes[nth]


def works(tls: TlsPort) -> dict[str, Work]:
    write = ["SET", "key", VALUE]
    return {
        "SET, 400 clients": Work([write], clients=400),
        "SET": Work([write]),
        "GET": Work([["GET", "key"]]),
        "EVALSHA": Work([["EVALSHA", sha1(SCRIPT.encode()).hexdigest(), "1", "key", VALUE]]),
        "MULTI, SET, INCR, EXEC": Work([["MULTI"], write, ["INCR", "count"], ["EXEC"]]),
        "LOCK.ACQUIRE": Work([["LOCK.ACQUIRE", "lock:__rand_int__", "owner", "3600000"]]),
        "SET, ACL user, RESP3": Work([write], options=["--user", USER, "-a", PASSWORD, "-3"]),
        "SET, TLS": Work([write], options=tls.target),
    }


def measure(place: str, bench: Bench) -> None:
    if not shutil.which("valgrind"):
        raise Failure("valgrind is missing: install it")
    profiles = Path(tempfile.mkdtemp(dir=bench.site.directory))
    tls = TlsPort(bench.site.directory)
    node = start(place, bench, profiles, tls)
    node.ask("SCRIPT", "LOAD", SCRIPT)
    node.ask("ACL", "SETUSER", USER, *RULES)
    instructions = {}
    cells = {}
    for title, work in works(tls).items():
        few, many = (work.clients * bench.scaled(length // work.clients) for length in (SHORT_RUN, LONG_RUN - SHORT_RUN))
        work.run(node, few)
        short, long = (count(work, node, profiles, commands) for commands in (few, few + many))
        if place != "one server" and node.info("raft")["raft_role"] != place:
            raise Failure("there was an election: measure again on a quiet machine")
        each = Counts(*((more - less) / many for more, less in zip(long, short, strict=True)))
        instructions[title] = f"{round(each.instructions, -2):,.0f}"
        cells[title] = f"{instructions[title]} ({max(0, each.allocations):.1f})"
        print(f"  {title}: {cells[title]}", flush=True)
    bench.report(("instructions", *TABULATED), place, *(instructions[title] for title in TABULATED))
    bench.detail(("instructions (allocations)", *cells), place, *cells.values())


SUITE = Suite("instructions", "the instructions and allocations of a command, in a cluster and on one server; needs valgrind",
              [Row(place.upper().replace(" ", "_"), place, partial(measure, place)) for place in PLACES], needs_disk=True)
