"""scripts/bench --operations: how fast a cluster forms, what snapshots and backups cost, how long a restore takes."""

from __future__ import annotations

import os
import subprocess
import tempfile
import time
from contextlib import ExitStack
from functools import partial
from statistics import median

from harness.loads import Set
from harness.processes import Failure, output, started, wait_until

from measure.cluster_rows import Bench, compare, rate
from measure.servers import Server

RESTORED_KEYS = 6_000_000
KEYS_PER_SCRIPT = 20_000
FILL = "for n = ARGV[1], ARGV[2] - 1 do redis.call('SET', 'key:' .. n, string.format('%032d', n)) end"


def ask(port: str, *command: str) -> str:
    return output(["redis-cli", "-p", port, "-e", *command])


def field(port: str, name: str) -> float:
    return float(ask(port, "INFO").split(f"\n{name}:")[1].split()[0])


def start(bench: Bench, stack: ExitStack, directory: str, *options: str) -> subprocess.Popen[str]:
    command = [bench.args.ours, "--dir", directory, "--bind", "127.0.0.1", "--save", "", *options]
    return stack.enter_context(started(command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL))


def forming_s(bench: Bench, groups: int) -> float:
    """Returns the time from the last start until each node has taken a write."""
    ports = [str(Server.free_port()) for _ in range(3)]
    with ExitStack() as stack:
        for port in ports:
            began = time.monotonic()
            start(bench, stack, tempfile.mkdtemp(dir=bench.site.directory), "--port", port, "--raft", "yes",
                  "--raft-port", str(Server.free_port()), "--raft-groups", str(groups),
                  "--raft-peers", *(f"127.0.0.1:{peer}" for peer in ports))
            wait_until("the node answers", partial(ask, port, "PING"))
        for port in ports:
            wait_until("the node serves", partial(ask, port, "SET", port, "1"))
        return time.monotonic() - began


def measure_forming(bench: Bench) -> None:
    for groups in (1, 8):
        times = [forming_s(bench, groups) for _ in range(bench.args.rounds)]
        print(f"  seconds until all serve, {groups} group(s): {median(times):.2f} ({min(times):.2f}–{max(times):.2f})")


def measure_snapshots(bench: Bench) -> None:
    """Writes so much that each member makes several snapshots and frees its log."""
    cluster = bench.cluster(1)
    for keys in (bench.scaled(3_000), bench.scaled(30_000)):
        node, term = cluster.leader(), cluster.term()
        options = ["-t", "set", "-d", "16384", "-r", str(keys), "-n", str(bench.scaled(150_000))]
        row = node.benchmark_row(options, node.clients, timeout_s=600)
        print(f"  {keys:,} values of 16 kB: {float(row['rps']):,.0f} SET/s, p99 {row['p99_latency_ms']} ms,",
              f"longest {row['max_latency_ms']} ms, {cluster.term() - term} elections", flush=True)


def backup_options(bench: Bench) -> tuple[str, list[str]]:
    """Returns a URL, and the options that encrypt its backup."""
    key = bench.site.directory / "key"
    key.write_text(os.urandom(32).hex())
    return f"file://{bench.site.directory}/backup", ["--backup-key-file", str(key)]


def wait_until_backed_up(port: str) -> None:
    began = time.monotonic()
    wait_until("the backup is complete",
               lambda: 0 <= field(port, "backup_age_seconds") < time.monotonic() - began)


def measure_backup(bench: Bench) -> None:
    url, key = backup_options(bench)
    # With a longer lag, uploads would fall into the other cluster's turn.
    clusters = [bench.cluster(1), bench.cluster(1, "--backup-url", url, "--backup-lag", "1", *key)]
    without, beside = bench.alternate([partial(rate, Set(256, 100_000), cluster) for cluster in clusters])
    wait_until_backed_up(clusters[1].leader().port)
    compare("SET/s with a backup", beside, "without", without)


def restore_and_start(bench: Bench, options: list[str], count: int) -> tuple[float, float, float, float]:
    """Returns the seconds of a restore and of a start from its result, and the megabytes of each."""
    with tempfile.TemporaryDirectory(dir=bench.site.directory) as directory, ExitStack() as stack:
        port, began = str(Server.free_port()), time.monotonic()
        restore = start(bench, stack, directory, "--restore", *options)
        _, restore.returncode, usage = os.wait4(restore.pid, 0)
        if restore.returncode:
            raise Failure(f"--restore {' '.join(options)} has failed")
        restored = time.monotonic()
        start(bench, stack, directory, "--port", port)
        wait_until("the server has all keys", lambda: ask(port, "DBSIZE") == str(count))
        loaded = time.monotonic()
        resident = field(port, "used_memory_rss")
        return restored - began, loaded - restored, usage.ru_maxrss / 2**10, resident / 2**20


def measure_restore(bench: Bench) -> None:
    (url, key), count = backup_options(bench), bench.scaled(RESTORED_KEYS)
    directory, port = tempfile.mkdtemp(dir=bench.site.directory), str(Server.free_port())
    with ExitStack() as stack:
        start(bench, stack, directory, "--port", port)
        wait_until("the server answers", partial(ask, port, "PING"))
        for first in range(0, count, KEYS_PER_SCRIPT):
            ask(port, "EVAL", FILL, "0", str(first), str(min(count, first + KEYS_PER_SCRIPT)))
        ask(port, "SAVE")
    with ExitStack() as stack:
        start(bench, stack, directory, "--port", port, "--raft", "yes", "--raft-port", str(Server.free_port()),
              "--raft-peers", f"127.0.0.1:{port}", "--backup-url", url, *key)
        wait_until("the cluster serves", partial(ask, port, "DBSIZE"))
        wait_until_backed_up(port)
    rounds = [restore_and_start(bench, [url, *key], count) for _ in range(bench.args.rounds)]
    restore_s, start_s, restore_mb, data_mb = zip(*rounds)
    compare(f"seconds to restore {count:,} keys", restore_s, "to start with them", start_s)
    compare("peak MiB of the restore", restore_mb, "of the running server", data_mb)


ROWS = {"FORMING": measure_forming, "SNAPSHOTS": measure_snapshots, "BACKUP": measure_backup,
        "RESTORE": measure_restore}
