"""The context switches and system calls of each node for a lone command, on loopback."""

import math
import shutil
import subprocess
import time
from collections.abc import Iterable, Iterator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from operator import sub

from harness.deployments import Node
from harness.processes import TIMEOUT_S, Failure, output, started

from ..loads import Set
from ..suite import Bench

CALLS = {
    "system calls": "raw_syscalls:sys_enter",
    **{name: f"syscalls:sys_enter_{name}"
       for name in ("futex", "epoll_wait", "write", "sendto", "recvfrom", "pwrite64", "fdatasync")},
}
PERF = ["perf", "stat", "--field-separator", ",", "--event", ",".join(CALLS.values())]
COLUMNS = ("node", "processor µs", "sleeps", "preemptions", *CALLS)
# Long enough that each command meets nodes which have finished the last one.
PACE_S = 0.003


def can_count_calls() -> bool:
    with suppress(Failure):
        if shutil.which("perf"):
            output([*PERF, "true"])
            return True
    print("skipped: system calls, which need perf and the right to use tracepoints", flush=True)
    return False


@contextmanager
def counting_calls(node: Node, counts: list[float]) -> Iterator[None]:
    """Appends the counts of `CALLS` at the end of the block."""
    pipe = subprocess.PIPE
    # perf counts while its command runs.
    command = [*PERF, "--pid", str(node.process.pid), "--", "sh", "-c", "echo; exec cat"]
    with started(command, stdin=pipe, stdout=pipe, stderr=pipe) as perf:
        assert perf.stdout
        perf.stdout.readline()
        yield
        _, said = perf.communicate(timeout=TIMEOUT_S)
    found = {fields[2]: fields[0] for line in said.splitlines() if len(fields := line.split(",")) > 2}
    if not all(found.get(event, "").isdigit() for event in CALLS.values()):
        raise Failure(f"perf did not count: {said}")
    counts.extend(int(found[event]) for event in CALLS.values())


def usage(node: Node) -> list[float]:
    return [node.processor_s() * 1e6, *node.context_switches()]


@contextmanager
def counting(nodes: Mapping[str, Node], has_perf: bool) -> Iterator[dict[str, list[float]]]:
    """Yields a table that has, after the block, the usage and the system calls of each node."""
    totals: dict[str, list[float]] = {}
    calls: dict[str, list[float]] = {role: [] for role in nodes}
    with ExitStack() as counters:
        for role in nodes if has_perf else ():
            counters.enter_context(counting_calls(nodes[role], calls[role]))
        before = {role: usage(node) for role, node in nodes.items()}
        yield totals
        used = {role: list(map(sub, usage(node), before[role], strict=True)) for role, node in nodes.items()}
    totals.update({role: used[role] + calls[role] for role in nodes})


def cells(totals: Iterable[float], commands: int) -> list[str]:
    processor_us, *counts = (total / commands for total in totals)
    return [f"{processor_us:,.0f}", *(f"{count:z.1f}" for count in counts)]


def measure(bench: Bench) -> None:
    has_perf, load, cluster = can_count_calls(), Set(16, keys=100_000, clients=1), bench.cluster()
    nodes = {"leader": cluster.leader(), "follower": cluster.follower()}
    for through, entry in nodes.items():
        load.prepare(cluster, entry)
        load.run(bench.options.seconds)
        entry.ask("FLUSHALL", "SYNC")
        with cluster.without_elections(), counting(nodes, has_perf) as totals:
            writes, _ = load.run(bench.options.seconds)
        cluster.settle()
        load.check()
        for role in nodes:
            bench.report(("a lone SET through", *COLUMNS), f"the {through}", role, *cells(totals[role], writes))


def measure_paced(bench: Bench) -> None:
    """Heartbeats and probes do not count: the figures of an equally long rest are subtracted."""
    has_perf, cluster = can_count_calls(), bench.cluster()
    nodes = {"leader": cluster.leader(), "follower": cluster.follower()}
    client = nodes["leader"].connect()
    count = math.ceil(bench.options.seconds / PACE_S)
    for command in ("SET", "key", "x" * 100), ("GET", "key"):
        # The first read opens the connections for confirmations.
        client.call(*command)
        cluster.rest()
        with cluster.without_elections():
            with counting(nodes, has_perf) as busy:
                began = time.monotonic()
                for _ in range(count):
                    client.call(*command)
                    time.sleep(PACE_S)
                took_s = time.monotonic() - began
            with counting(nodes, has_perf) as idle:
                time.sleep(took_s)
        for role in nodes:
            totals = map(sub, busy[role], idle[role], strict=True)
            bench.report(("a command every 3 ms", *COLUMNS), command[0], role, *cells(totals, count))
