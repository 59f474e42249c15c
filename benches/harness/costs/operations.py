"""How fast a cluster forms, what snapshots and backups cost, and how long a restore takes."""

from __future__ import annotations

import os
import subprocess
import time
from functools import partial
from typing import NamedTuple

from .. import commands
from ..commands import KEY, Case, Side, side_by_side
from ..deployments import Node
from ..network import NODES, Host, free_port
from ..processes import Failure, started, wait_until
from ..suite import Bench, Row, Suite
from ..table import middle, number, spread

RESTORED_KEYS = 6_000_000


def founder(bench: Bench, port: str, ports: list[str], *directives: str, directory: str = "") -> Node:
    """Starts one of the nodes that form a cluster by themselves."""
    command = bench.ours("--raft", "yes", "--raft-port", free_port(), "--raft-peers",
                         *(f"{Host.address}:{each}" for each in ports), *directives)
    return Node(bench.site, Host(), command, port, directory)


def forming_s(bench: Bench, groups: int) -> float:
    """Returns the time from the last start until each node has taken a write."""
    ports = [free_port() for _ in range(NODES)]
    with bench.apart() as own:
        nodes = []
        for port in ports:
            began = time.monotonic()
            nodes.append(founder(own, port, ports, "--raft-groups", str(groups)))
        for node in nodes:
            wait_until("the node serves", partial(node.ask, "SET", node.port, "1"))
        return time.monotonic() - began


def measure_forming(bench: Bench) -> None:
    for name, times in bench.rounds({f"{groups} group(s)": partial(forming_s, bench, groups) for groups in (1, 8)}).items():
        bench.report(("seconds until all nodes serve", "median", "spread"), name, middle(times), spread(times))


def measure_snapshots(bench: Bench) -> None:
    """Writes so much that each member makes several snapshots and frees its log."""
    cluster = bench.cluster()
    for keys in bench.scaled(3_000), bench.scaled(30_000):
        node, term = cluster.leader(), cluster.term()
        options = ["-t", "set", "-d", "16384", "-r", str(keys), "-n", str(bench.scaled(150_000))]
        row = node.benchmark_row(options, node.clients, timeout_s=600)
        bench.report(("SET of 16 kB beside snapshots", "per second", "p99, ms", "longest, ms", "elections"), f"{keys:,} keys",
                     *(number(float(row[name])) for name in ("rps", "p99_latency_ms", "max_latency_ms")), str(cluster.term() - term))


def backup_options(bench: Bench) -> tuple[str, list[str]]:
    """Returns a URL, and the options that encrypt its backup."""
    key = bench.site.directory / "key"
    key.write_text(os.urandom(32).hex())
    return f"file://{bench.site.directory}/backup", ["--backup-key-file", str(key)]


def wait_until_backed_up(node: Node) -> None:
    began = time.monotonic()
    wait_until("the backup is complete",
               lambda: 0 <= float(node.info("default")["backup_age_seconds"]) < time.monotonic() - began)


def measure_backup(bench: Bench) -> None:
    (url, key), case = backup_options(bench), Case(f"SET {KEY} {'x' * 256}", keys=100_000)
    # With a longer lag, uploads would fall into the other cluster's turn.
    backed_up = bench.cluster("--backup-url", url, "--backup-lag", "1", *key)
    found = side_by_side(bench, {"without": Side(bench.cluster(), case), "with": Side(backed_up, case)})
    wait_until_backed_up(backed_up.leader())
    commands.report(bench, ("no backup", "with one"), "SET of 256 bytes", found["without"], found["with"])


class Restore(NamedTuple):
    restore_s: float
    restore_mib: float
    start_s: float
    start_mib: float


def restore_and_start(bench: Bench, options: list[str], count: int) -> Restore:
    with bench.apart() as own:
        directory, began = str(own.site.directory), time.monotonic()
        with started(own.ours("--dir", directory, "--restore", *options), stdout=subprocess.DEVNULL) as restore:
            _, restore.returncode, usage = os.wait4(restore.pid, 0)
        if restore.returncode:
            raise Failure(f"--restore {' '.join(options)} has failed")
        restored = time.monotonic()
        node = Node(own.site, Host(), own.ours(), directory=directory)
        wait_until("the server has all keys", lambda: node.ask("DBSIZE") == str(count))
        return Restore(restored - began, usage.ru_maxrss / 2**10, time.monotonic() - restored, node.memory_bytes() / 2**20)


def measure_restore(bench: Bench) -> None:
    (url, key), count = backup_options(bench), bench.scaled(RESTORED_KEYS)
    filled = bench.server(bench.ours()).leader()
    filled.connect().repeat(count, "'set', 'key:' .. n, string.format('%032d', n)")
    filled.ask("SAVE")
    filled.kill()
    node = founder(bench, filled.port, [filled.port], "--backup-url", url, *key, directory=str(filled.log.parent))
    wait_until("the cluster serves", partial(node.ask, "DBSIZE"))
    wait_until_backed_up(node)
    node.kill()
    [rounds] = bench.rounds({"seconds": partial(restore_and_start, bench, [url, *key], count)}).values()
    restore_s, restore_mib, start_s, start_mib = zip(*rounds)
    bench.compare(("a start", "a restore"), f"seconds for {count:,} keys", start_s, restore_s)
    bench.compare(("a start", "a restore"), "MiB", start_mib, restore_mib)


SUITE = Suite("operations", "forming a cluster, writes beside snapshots and a backup, and a restore", [
    Row("FORMING", "from the last start until all nodes serve", measure_forming),
    Row("SNAPSHOTS", "large writes while members make snapshots", measure_snapshots),
    Row("BACKUP", "writes with an encrypted backup on the same disk", measure_backup),
    Row("RESTORE", "a restore, beside a start with the same data", measure_restore),
], seconds=2)
