"""Shows that the examples of docs/using/connect.md leave a dead machine by themselves, and stay connected while idle.

They connect through address translation, as with a Service of Kubernetes, which closes no connection. The leader's
machine dies once while the workers are idle, and once while each runs a job.

Usage: connect_recovery.py SERVER [SECONDS]. For that long (0), new connections still go to the dead machine.
"""
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from pathlib import Path

from connect_examples import LIBRARIES, Program, installed_libraries
from harness import network
from harness.deployments import Node, Site
from harness.processes import output, unwind_on_signals
from harness.production import ProductionCluster

# Each program has an address of its own, which tells its connections from the others'.
ADDRESSES = [f"10.200.0.{100 + number}" for number in range(len(LIBRARIES))]
# Three times the longest timeout in the examples.
IDLE_S = 60
# Time for a worker to report its first job.
SETTLE_S = 5
RECOVERY_S = 60
# A program that misses the limit is watched for this long, to show by how much.
WATCH_S = 120


def route_to(node: Node) -> None:
    """Affects only new connections."""
    output([*node.clients.prefix, "nft", "-f", "-"], f"""
        add table ip service
        add chain ip service out {{ type nat hook output priority -100; }}
        flush chain ip service out
        add rule ip service out ip daddr {ADDRESSES[0]}-{ADDRESSES[-1]} dnat to {node.host.address}
    """)


def cut_power(node: Node) -> None:
    """Nobody gets a reset, nor learns that the host is unreachable."""
    output([*node.host.prefix, "nft", "-f", "-"], """
        add table ip dead
        add chain ip dead out { type filter hook output priority 0; policy drop; }
    """)
    node.kill()


def connections(site: Site, program: Program) -> set[str]:
    lines = output([*site.network.clients.prefix, "ss", "-Htn", "state", "established", "dst", program.address])
    return {line.split()[2] for line in lines.splitlines()}


def idle(site: Site, programs: list[Program]) -> list[Program]:
    """Returns the programs that lose a connection or log something while they have nothing to do."""
    time.sleep(SETTLE_S)
    before = {program: (connections(site, program), program.log.read_text()) for program in programs}
    time.sleep(IDLE_S)
    disturbed = []
    for program, (opened, log) in before.items():
        closed = opened - connections(site, program)
        lines = program.log.read_text().removeprefix(log).splitlines()
        print(f"  {program.name}: closed {len(closed)} of {len(opened)} connections, and logged {len(lines)} lines")
        if closed or lines:
            disturbed.append(program)
    return disturbed


def busy(_: Site, programs: list[Program]) -> list[Program]:
    """A worker that finishes a job writes to the dead machine, and TCP sends no keepalive while it retransmits."""
    for program in programs:
        program.write("busy", "")
        program.run("long")
    return []


def recover(cluster: ProductionCluster, victim: Node, programs: list[Program], stale_s: float) -> list[Program]:
    """Returns the programs that do not submit and run a job in time after the death of their node."""
    cut_power(victim)
    died = time.time()
    for program in programs:
        (program.directory / "busy").unlink(missing_ok=True)
        program.submit("after")
    time.sleep(stale_s)
    route_to(next(node for node in cluster.nodes if node.is_running()))
    while time.time() - died < WATCH_S and not all(program.has_run("after") for program in programs):
        time.sleep(0.5)
    late = []
    for program in programs:
        took_s = (program.directory / "after").stat().st_mtime - died if program.has_run("after") else float("inf")
        print(f"  {program.name}: recovered after {took_s:.1f} s")
        if took_s > RECOVERY_S:
            late.append(program)
    return late


def passes(state: Callable[[Site, list[Program]], list[Program]], server: str, stale_s: float) -> bool:
    print(state.__name__)
    with tempfile.TemporaryDirectory(prefix="holdfast-connect-") as name, ExitStack() as stack:
        site = Site(stack, Path(name), network.delayed(stack, Path(name), 1))
        cluster = ProductionCluster(site, server, client_names=ADDRESSES)
        node = cluster.leader()
        route_to(node)
        programs = []
        for library, address in zip(installed_libraries(), ADDRESSES, strict=False):
            programs.append(Program(stack, library, cluster.site, address))
            programs[-1].run("first")
        failed = state(site, programs) + recover(cluster, node, programs, stale_s)
        for program in failed:
            print(f"-- {program.name}", *program.log.read_text().splitlines()[-15:], sep="\n")
        return not failed


def main(server: str, stale_s: str = "0") -> int:
    unwind_on_signals()
    results = [passes(state, server, float(stale_s)) for state in (idle, busy)]
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main(*sys.argv[1:]))
