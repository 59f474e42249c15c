"""The context switches and system calls of each node for a lone SET, on loopback."""

from __future__ import annotations

import shutil
import subprocess
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from ..deployments import Cluster, Node, Site
from ..loads import Set
from ..processes import TIMEOUT_S, Failure, output, started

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
    """Returns its processor µs, and the voluntary and the forced context switches of its threads."""
    sleeps = preemptions = 0
    for task in Path(f"/proc/{node.process.pid}/task").iterdir():
        # A thread may have ended.
        with suppress(OSError):
            status = dict(line.split(":", 1) for line in (task / "status").read_text().splitlines())
            sleeps += int(status["voluntary_ctxt_switches"])
            preemptions += int(status["nonvoluntary_ctxt_switches"])
    return [node.processor_s() * 1e6, sleeps, preemptions]


def lines(site: Site, command: Sequence[str], seconds: float) -> Iterator[list[str]]:
    has_perf, load = can_count_calls(), Set(16, keys=100_000, clients=1)
    with ExitStack() as stack:
        cluster = Cluster(replace(site, stack=stack), command)
        term, nodes = cluster.term(), {"leader": cluster.leader(), "follower": cluster.follower()}
        for through, entry in nodes.items():
            load.prepare(cluster, entry)
            load.run(seconds)
            entry.ask("FLUSHALL", "SYNC")
            calls: dict[str, list[float]] = {role: [] for role in nodes}
            with ExitStack() as counters:
                for role in nodes if has_perf else ():
                    counters.enter_context(counting_calls(nodes[role], calls[role]))
                before = {role: usage(node) for role, node in nodes.items()}
                writes, _ = load.run(seconds)
                used = {role: [now - then for now, then in zip(usage(node), before[role])]
                        for role, node in nodes.items()}
            cluster.settle()
            load.check()
            if cluster.term() != term:
                raise Failure("there was an election: measure again on a quiet machine")
            for role, (processor_us, *switches) in used.items():
                cells = [f"the {through}", role, f"{processor_us / writes:,.0f}",
                         *(f"{total / writes:.1f}" for total in switches + calls[role])]
                yield cells + [""] * (len(COLUMNS) - len(cells))
