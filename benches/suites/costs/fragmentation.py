"""Resident memory at maxmemory while values grow, and a tenth of each size stays."""

import time

from harness.deployments import Deployment

from ..suite import Bench, Row, Suite

MAXMEMORY = 200 << 20
# As in the packages.
SETTINGS = ["--maxmemory-policy", "volatile-lru", "--activedefrag", "yes", "--active-defrag-cycle-max", "90"]
SIZES = (500, 1000, 2000, 4000, 8000)
BYTES_PER_SIZE = 160_000_000
REST_S = 10
LIMITED = ["--maxmemory", str(MAXMEMORY), *SETTINGS]


def measure(bench: Bench, servers: Deployment) -> None:
    servers.leader().connect().pipeline(
        ("SET", f"{size:04}{nth:08}", "v" * size, *(("EX", 9000) if nth % 10 else ()))
        for size in SIZES for nth in range(bench.scaled(BYTES_PER_SIZE) // size))
    time.sleep(rest_s := bench.scaled(REST_S))
    bench.report((f"resident MiB at a maxmemory of {MAXMEMORY >> 20}", "peak", f"{rest_s} s after the last write"), bench.row.title,
                 *(str(max(node.memory_bytes(field) for node in servers.nodes) >> 20) for field in ("VmHWM", "VmRSS")))


SUITE = Suite("fragmentation", "resident memory at maxmemory while the sizes of values shift", [
    Row("SERVER", "one server", lambda bench: measure(bench, bench.server(bench.ours(*LIMITED)))),
    Row("CLUSTER", "the largest of three nodes", lambda bench: measure(bench, bench.cluster(*LIMITED))),
])
