"""The context switches and system calls of each node for a lone SET, on loopback."""

import shutil
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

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
COLUMNS = ("a lone SET through", "node", "processor µs", "sleeps", "preemptions", *CALLS)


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


def measure(bench: Bench) -> None:
    """In its first minute a node makes two more `pwrite64` calls for each entry, to note what it is applying."""
    has_perf, load, cluster = can_count_calls(), Set(16, keys=100_000, clients=1), bench.cluster()
    nodes = {"leader": cluster.leader(), "follower": cluster.follower()}
    for through, entry in nodes.items():
        load.prepare(cluster, entry)
        load.run(bench.options.seconds)
        entry.ask("FLUSHALL", "SYNC")
        calls: dict[str, list[float]] = {role: [] for role in nodes}
        with cluster.without_elections(), ExitStack() as counters:
            for role in nodes if has_perf else ():
                counters.enter_context(counting_calls(nodes[role], calls[role]))
            before = {role: usage(node) for role, node in nodes.items()}
            writes, _ = load.run(bench.options.seconds)
            used = {role: [now - then for now, then in zip(usage(node), before[role], strict=True)] for role, node in nodes.items()}
        cluster.settle()
        load.check()
        for role, (processor_us, *switches) in used.items():
            bench.report(COLUMNS, f"the {through}", role, f"{processor_us / writes:,.0f}",
                         *(f"{total / writes:.1f}" for total in switches + calls[role]))
