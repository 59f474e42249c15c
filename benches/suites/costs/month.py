"""What a cloud bills for a month of gentle load on the recommended cluster, projected from one sample."""

import subprocess
import time
from pathlib import Path

from harness.deployments import Node
from harness.processes import TIMEOUT_S, Failure, output, started, wait_until
from harness.production import ProductionCluster

from ..comparisons.zones import in_zones
from ..suite import Bench, Row, Suite
from ..table import number

WRITES_PER_S = 100
VALUE_BYTES = 100
MONTH_S = 30 * 86_400
COLUMNS = (f"at {WRITES_PER_S} writes a second", "each second", "each month")


def write_steadily(node: Node, seconds: float) -> None:
    count = round(seconds * WRITES_PER_S)
    command = [*node.clients.prefix, "redis-cli", *node.target, "--no-auth-warning"]
    with started(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL) as client:
        assert client.stdin
        began = time.monotonic()
        for nth in range(count):
            time.sleep(max(0, began + nth / WRITES_PER_S - time.monotonic()))
            print("SET", f"key:{nth:012}", "v" * VALUE_BYTES, file=client.stdin, flush=True)
        client.stdin.close()
        client.wait(TIMEOUT_S)
    if node.ask("DBSIZE") != str(count):
        raise Failure("some writes have failed")


def syncs(cluster: ProductionCluster, node: Node) -> int:
    token = (cluster.files.directory / "metrics-token").read_text().strip()
    words = output([*node.clients.prefix, "curl", "--silent", "--fail", "--noproxy", "*", "--cacert", str(cluster.credentials.authority),
                    "--oauth2-bearer", token, f"https://{node.host.address}:9121/metrics"]).split()
    return int(words[words.index("holdfast_raft_wal_fsync_duration_seconds_count") + 1])


def counters(cluster: ProductionCluster, store: Path) -> dict[str, int]:
    leader = cluster.leader()
    return {
        # All frames between nodes pass the relay, and those of clients do not.
        "bytes between zones": int(output([*leader.clients.prefix, "cat", "/sys/class/net/relay/statistics/rx_bytes"])),
        "syncs of a member's disk": syncs(cluster, leader),
        "bytes written to that disk": leader.written_bytes(),
        "segments put into the store": len(list(store.glob("records/*/*"))),
    }


def measure(bench: Bench) -> None:
    bench = in_zones(bench)
    store = bench.site.directory / "store"
    store.mkdir()
    cluster = ProductionCluster(bench.site, bench.options.ours, bench.disk, ["--backup-url", f"file://{store}"])
    wait_until("the backup has begun", lambda: any(store.glob("snapshots/*")))
    with cluster.without_elections():
        before, began = counters(cluster, store), time.monotonic()
        write_steadily(cluster.leader(), bench.options.seconds)
        after, took_s = counters(cluster, store), time.monotonic() - began
    for name in before:
        rate = (after[name] - before[name]) / took_s
        bench.report(COLUMNS, name, number(rate), number(rate * MONTH_S))
    bench.report(COLUMNS, "writes achieved", number(WRITES_PER_S * bench.options.seconds / took_s), "")


SUITE = Suite("month", "traffic, syncs and backup segments of a month at 100 writes a second; needs root", [
    Row("SET", "lone SETs at the leader", measure),
], rounds=1, seconds=120, needs_disk=True)
