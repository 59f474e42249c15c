"""Three nodes beside etcd and ZooKeeper on loopback, and the pauses when the leader changes."""

import os
import re
import subprocess
import time
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from harness.deployments import Cluster, Node
from harness.processes import TIMEOUT_S, next_line, output, processor_s, started

from .. import libraries, peers
from ..probes import longest_waits_ms
from ..suite import SHORT_ROUNDS, SHORT_TURN_S, Bench, Row, Suite
from ..table import middle, number

SIDES = ("etcd", "Holdfast")
WAITERS = 64
# Followers learn the leader's round trips and their timeouts again in this time.
STEADY_S = 1

build_hand_over = partial(libraries.cargo, "-p", "holdfast-tools", "--bin", "lock-handover")
install_kazoo = partial(libraries.environment, "kazoo", "kazoo==2.11.0")


def build_load() -> str:
    """Returns the program of benches/cluster-load, which is built unless the environment names it."""
    if given := os.environ.get("HOLDFAST_CLUSTER_LOAD_BIN"):
        return peers.program(given)
    return str(libraries.cargo(manifest="benches/cluster-load/Cargo.toml", target=libraries.PEERS / "cluster-load") / "cluster-load")


NEEDS: list[Callable[[], object]] = [peers.install_etcd, build_load]


class Figures(NamedTuple):
    """One turn of benches/cluster-load. Processor time is per operation."""

    rate: float
    p50_ms: float
    p99_ms: float
    servers_us: float
    clients_us: float


def load(servers: Cluster | peers.Ensemble, operation: str, clients: int, seconds: float) -> Figures:
    target, addresses = (("resp", [node.address for node in servers.nodes]) if isinstance(servers, Cluster)
                         else ("etcd", servers.addresses))
    with started([build_load(), target, operation, str(clients), str(seconds), *addresses],
                 stdout=subprocess.PIPE) as process:
        next_line(process, "the warm-up")
        before = servers.processor_s(), processor_s(process)
        count, p50_us, p99_us = map(int, next_line(process, operation, seconds + TIMEOUT_S).split())
        servers_s, clients_s = servers.processor_s() - before[0], processor_s(process) - before[1]
    return Figures(count / seconds, p50_us / 1000, p99_us / 1000, servers_s * 1e6 / count, clients_s * 1e6 / count)


def beside_etcd(bench: Bench, ours: Cluster, operation: str, clients: int) -> Callable[[str, str], None]:
    """Takes the turns. Returns a function that reports one field of `Figures`."""
    bench.results.releases.add(peers.release("etcd"))
    systems: dict[str, Cluster | peers.Ensemble] = {"etcd": peers.etcd(bench.site), "Holdfast": ours}
    with ours.without_elections():
        found = bench.rounds({name: partial(load, servers, operation, clients, bench.options.seconds)
                              for name, servers in systems.items()})

    def report(what: str, field: str) -> None:
        theirs, mine = ([getattr(figures, field) for figures in found[side]] for side in SIDES)
        bench.compare(SIDES, what, theirs, mine)

    return report


def measure(operation: str, clients: int, bench: Bench) -> None:
    report = beside_etcd(bench, bench.cluster(), operation, clients)
    report(bench.row.title, "rate")
    if operation != "lock" and clients > 1:
        report("… their p99, ms", "p99_ms")
        report("… processor µs for each", "servers_us")


def row(operation: str, what: str, clients: int) -> Row:
    name = f"{operation}_{clients}"
    return Row(name, f"{what} per second, {clients} client{'s' * (clients > 1)}", partial(measure, operation, clients), NEEDS)


def measure_zookeeper(clients: int, bench: Bench) -> None:
    ours, hosts, seconds = bench.cluster(), ",".join(peers.zookeeper(bench.site).addresses), bench.options.seconds
    kazoo = [str(install_kazoo() / "python"), str(libraries.PROGRAMS / "kazoo_locks.py"), hosts, str(clients), str(seconds)]
    found = bench.rounds({"ZooKeeper": lambda: float(output(kazoo, timeout_s=seconds + TIMEOUT_S)),
                          "Holdfast": lambda: load(ours, "lock", clients, seconds).rate})
    bench.compare(("ZooKeeper with kazoo", "Holdfast"), bench.row.title, found["ZooKeeper"], found["Holdfast"])


def measure_turns(bench: Bench) -> None:
    ours, seconds = bench.cluster(), bench.options.seconds

    def turn_ms() -> float:
        said = output([str(build_hand_over() / "lock-handover"), "--addr", ours.leader().address, "--waiters", str(WAITERS),
                       "--rounds", str(int(seconds * 1000))])
        return int(re.findall(r"p50 (\d+) us", said)[0]) / 1000

    found = bench.rounds({"a write": lambda: load(ours, "put", 1, seconds).p50_ms, "a turn": turn_ms})
    bench.compare(("a write", "a turn"), bench.row.title, found["a write"], found["a turn"])


def pause_ms(cluster: Cluster, depose: Callable[[Node], object]) -> float:
    """Returns the longest wait of a client that writes through a follower."""
    leader, follower = cluster.leader(), cluster.follower()
    with longest_waits_ms([(follower, "SET probe value")]) as waits_ms:
        time.sleep(STEADY_S)
        depose(leader)
    if not leader.is_running():
        leader.start()
    cluster.wait_until_caught_up()
    return waits_ms[0]


def measure_pause(depose: Callable[[Node], object], bench: Bench) -> None:
    [pauses_ms] = bench.rounds({"ms": partial(pause_ms, bench.cluster(), depose)}).values()
    bench.report(("pause of a writing client, ms", "median", "longest"), bench.row.title, middle(pauses_ms), number(max(pauses_ms)))


SUITE = Suite("etcd", "writes, reads and locks on three nodes beside etcd and ZooKeeper, and failover", [
    *(row("put", "writes", clients) for clients in (1, 64, 512)),
    *(row("get", "reads", clients) for clients in (1, 64, 512)),
    *(row("lock", "locks", clients) for clients in (1, 16, 64)),
    *(Row(f"lock_zookeeper_{clients}", f"locks per second, {clients} client{'s' * (clients > 1)}",
          partial(measure_zookeeper, clients), [peers.install_zookeeper, install_kazoo, build_load], stretch=10)
      for clients in (1, 16)),
    Row(f"lock_turn_{WAITERS}", f"ms from a release until the next of {WAITERS} waiters has the lock", measure_turns,
        [build_load, build_hand_over]),
    Row("failover_ms", "`kill -9` of the leader", partial(measure_pause, Node.kill)),
    Row("handover_ms", "a planned transfer of leadership",
        partial(measure_pause, lambda leader: leader.ask("RAFT.TRANSFER_LEADER"))),
], rounds=SHORT_ROUNDS, seconds=SHORT_TURN_S, needs_disk=True)
