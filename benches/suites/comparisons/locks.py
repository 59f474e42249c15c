"""redlock-client beside other lock libraries, on five independent servers unless a row says otherwise."""

import os
import shutil
import signal
import subprocess
import time
from collections.abc import Sequence
from functools import cache, partial
from pathlib import Path
from statistics import median

from harness.deployments import Node
from harness.processes import ROOT, TIMEOUT_S, Failure, output, started

from .. import charts, libraries, peers
from ..libraries import LISTS, PEERS, cargo, install
from ..suite import Bench, Row, Suite
from . import redlock, zones

CRATE = "redlock-client"
# scripts/languages keeps slower builds of the packages in the tree, so these go elsewhere.
LANGUAGES_TARGET = PEERS / "languages-target"
HERD_TEST = ["cargo", "test", "-q", "--release", "--manifest-path", str(ROOT / "Cargo.toml"), "-p", CRATE, "--test", "client"]

build_examples = partial(cargo, "-p", CRATE, "--example", "bench", "--example", "bench_set_nx")
build_rslock = partial(cargo, manifest="tests/clients/rslock/Cargo.toml", target=PEERS / "rslock")
# An absolute path stands for itself.
redlock_js = partial(libraries.node, str(LISTS / "redlock.js"))


@cache
def python_comparison() -> list[str]:
    lists = ["-r", str(LISTS / "requirements.txt"), "-c", str(LISTS / "locks.txt")]
    programs = libraries.environment("bench-python", "maturin", "pottery", *lists)
    shutil.rmtree(wheels := programs.parent / "wheels", ignore_errors=True)
    install("the package for Python", str(programs / "maturin"), "build", "-q", "--release", "--out", str(wheels),
            "--manifest-path", str(ROOT / CRATE / "python/Cargo.toml"), "--target-dir", str(LANGUAGES_TARGET))
    install("its wheel", str(programs / "pip"), "-q", "install", "--force-reinstall", *map(str, wheels.glob("*.whl")))
    return [str(programs / "python"), str(ROOT / CRATE / "python/tests/compare.py")]


@cache
def node_comparison() -> list[str]:
    built, source, place = cargo(manifest=f"{CRATE}/node/Cargo.toml", target=LANGUAGES_TARGET), ROOT / CRATE / "node", PEERS / "bench-node"
    shutil.copytree(source / "test", place / "test", dirs_exist_ok=True)
    for name in "index.js", "ioredis.js":
        shutil.copy(source / name, place)
    shutil.copy(built / "libredlock_client_node.so", place / f"{CRATE}.node")
    return libraries.node(str(place / "test/compare.js"))


def start(bench: Bench) -> list[Node]:
    command = [peers.program("redis-server")] if bench.options.on_redis else bench.ours()
    return [bench.server(command).leader() for _ in range(redlock.SERVERS)]


def urls(nodes: Sequence[Node]) -> list[str]:
    return [f"redis://{node.address}" for node in nodes]


def whole_seconds(bench: Bench) -> str:
    return str(max(1, round(bench.options.seconds)))


def figure(command: Sequence[str], nth: int = 0) -> float:
    """Returns one of the numbers that a client prints. The first is its locks per second."""
    return float(output(command, timeout_s=10 * TIMEOUT_S).split()[nth])


def measure_rust(bench: Bench) -> None:
    nodes = start(bench)
    for tasks in 1, bench.options.tasks:
        load, ports = [whole_seconds(bench), str(tasks)], [node.port for node in nodes]
        crates = {CRATE: [str(build_examples() / "examples/bench"), *load, *urls(nodes)],
                  "rslock": [str(build_rslock() / "rslock-checks"), "bench", *load, *ports]}
        clients = {**crates, **{f"{name} on one thread": ["env", "THREADS=1", *command] for name, command in crates.items()},
                   "npm's redlock": [*redlock_js(), "bench", *load, *ports]}
        found = bench.rounds({name: partial(figure, command) for name, command in clients.items()})
        # A crate counts with the better of tokio's two runtimes.
        for name in crates:
            found[name] = max(found[name], found[f"{name} on one thread"], key=median)
        for other in "rslock", "npm's redlock":
            bench.compare(("the other", CRATE), f"locks per second beside {other}, {tasks} task(s)", found[other], found[CRATE])


def measure_frozen(bench: Bench) -> None:
    nodes = start(bench)

    def p99_us() -> float:
        return figure([str(build_examples() / "examples/bench"), whole_seconds(bench), "1", *urls(nodes)], 2)

    def while_frozen() -> float:
        nodes[0].process.send_signal(signal.SIGSTOP)
        taken = p99_us()
        nodes[0].process.send_signal(signal.SIGCONT)
        time.sleep(1)
        return taken

    found = bench.rounds({"healthy": p99_us, "frozen": while_frozen})
    bench.compare(("healthy", "one of five is frozen"), "p99 of an acquisition, µs", found["healthy"], found["frozen"])


def measure_package(command: Sequence[str], bench: Bench) -> None:
    """These programs take their own rounds, and print sentences."""
    said = output([*command, str(bench.options.rounds), whole_seconds(bench), *urls(start(bench))], timeout_s=10 * TIMEOUT_S)
    for line in said.splitlines():
        bench.report((bench.row.title,), line)


def measure_herd(bench: Bench) -> None:
    """The test starts its own servers, prints its figures, and fails if a herd is served worse than on Redis."""
    with started([*HERD_TEST, "crowd::", "--", "--ignored", "--nocapture", "--test-threads", "1"], stderr=subprocess.STDOUT,
                 env={**os.environ, "HOLDFAST_SERVER_BIN": str(Path(bench.options.ours).resolve())}) as test:
        if test.wait():
            raise Failure("the test has failed; its message is above")


def measure_zones(bench: Bench) -> None:
    cluster, examples = zones.in_zones(bench).cluster(), build_examples() / "examples"
    leader, load = cluster.leader(), [whole_seconds(bench), str(zones.TASKS)]
    crate = ["CLUSTER=1", str(examples / "bench"), *load, *urls([leader])]
    clients = {"SET NX": [str(examples / "bench_set_nx"), *load, leader.address], "on one thread": ["env", "THREADS=1", *crate],
               "on tokio's multi-thread runtime": ["env", *crate]}
    with cluster.without_elections():
        found = bench.rounds({name: partial(figure, [*leader.clients.prefix, *command]) for name, command in clients.items()})
    recipe = found.pop("SET NX")
    for name, rates in found.items():
        bench.compare(("`SET NX` and a script", CRATE), f"locks per second in three zones, {name}", recipe, rates)


SUITE = Suite("locks", "redlock-client beside the lock libraries of Rust, Go, Python and Node.js", [
    *redlock.ROWS,
    Row("rust", "uncontended locks, beside rslock and npm's redlock", measure_rust, [build_examples, build_rslock, redlock_js]),
    Row("frozen", "the p99 of an acquisition while one server is frozen", measure_frozen, [build_examples]),
    Row("python", "the package for Python, beside redis-py's Lock and pottery",
        lambda bench: measure_package(python_comparison(), bench), [python_comparison]),
    Row("node", "the package for Node.js, beside npm's redlock",
        lambda bench: measure_package(node_comparison(), bench), [node_comparison]),
    Row("herd", "up to 1,024 tasks that want one lock, on three servers beside three of Redis", measure_herd,
        [partial(install, "the test of herds", *HERD_TEST, "--no-run")]),
    Row("zones", "64 tasks on a cluster in three zones, beside the SET NX recipe there; needs root", measure_zones, [build_examples]),
], seconds=3, illustrate=redlock.illustrate, illustration_needs=[charts.install])
