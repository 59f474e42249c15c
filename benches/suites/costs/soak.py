"""Runs a steady load on three nodes for long, and judges that nothing grows and nothing goes wrong."""

import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import partial
from pathlib import Path

from harness.deployments import Cluster, Node
from harness.processes import TIMEOUT_S, Failure, started

from .. import libraries
from ..suite import Bench, Row, Suite

MIB = 1 << 20
SETTINGS = ["--maxmemory", "64mb", "--evictable-keys", "cache:*", "--evictable-keys-policy", "allkeys-lru",
            "--activedefrag", "yes"]
# Fields of INFO that must not change.
CONSTANT = ("raft_term", "raft_reloads", "raft_differences", "total_error_replies")
# Snapshots make a sawtooth, so the peaks of the last two quarters are compared. The later one may be higher by a
# share and by these bytes: the disk is taken by whole segments of the log.
GROWTH_MAX = 0.05
SLACK = {"used": 2 * MIB, "resident": 4 * MIB, "disk": 64 * MIB}
SAMPLES = 600
SECONDS_MIN = 10

Sample = dict[str, int]

program = partial(libraries.node, "soak.js")


def disk_bytes(directory: Path) -> int:
    total = 0
    for path in directory.rglob("*"):
        with suppress(FileNotFoundError):
            total += path.stat().st_blocks * 512
    return total


def sample(node: Node) -> Sample:
    node.require_running()
    info = node.info("everything")
    counters = {name: int(info[name]) for name in (*CONSTANT, "evicted_keys", "expired_keys")}
    return {**counters, "used": int(info["used_memory"]), "resident": int(info["used_memory_rss"]),
            "disk": disk_bytes(node.log.parent)}


def watch(cluster: Cluster, load: subprocess.Popen[str], seconds: float) -> list[list[Sample]]:
    """Returns the samples of each node, once the load has ended."""
    began = time.monotonic()
    series = [[sample(node)] for node in cluster.nodes]
    while load.poll() is None:
        time.sleep(max(seconds / SAMPLES, 0.5))
        elapsed = time.monotonic() - began
        if elapsed > seconds + TIMEOUT_S:
            raise Failure("the clients are stuck")
        for node, samples in zip(cluster.nodes, series, strict=True):
            samples.append(sample(node))
            if changed := [name for name in CONSTANT if samples[-1][name] != samples[0][name]]:
                raise Failure(f"{', '.join(changed)} changed after {elapsed:.0f} s: {node.info('errorstats')}\n"
                              f"{node.log.read_text()[-2000:]}")
        if len(series[0]) % 30 == 0:
            figures = (f"{name} {max(samples[-1][name] for samples in series) / MIB:.0f} MiB" for name in SLACK)
            print(f"{elapsed:5.0f} s: {', '.join(figures)}", flush=True)
    if load.returncode:
        raise Failure("a client failed; its message is above")
    return series


def judge(bench: Bench, series: Sequence[Sequence[Sample]]) -> Iterator[str]:
    """Reports the peaks, and yields what is wrong."""
    half, last = len(series[0]) // 2, len(series[0]) * 3 // 4
    for number, samples in enumerate(series, 1):
        for name, slack in SLACK.items():
            before, after = (max(each[name] for each in part) for part in (samples[half:last], samples[last:]))
            bench.report(("node", "MiB", "peak of the third quarter", "of the fourth"),
                         str(number), name, f"{before / MIB:.1f}", f"{after / MIB:.1f}")
            if after > before * (1 + GROWTH_MAX) + slack:
                yield f"'{name}' of node {number} grows"
    for name in ("evicted_keys", "expired_keys"):
        if not any(0 < samples[half][name] < samples[-1][name] for samples in series):
            yield f"{name} did not grow in both halves: run for longer, or with --ours-args '--maxmemory 16mb'"


def soak(bench: Bench) -> None:
    if (seconds := bench.options.seconds) < SECONDS_MIN:
        raise Failure(f"--seconds must be at least {SECONDS_MIN}")
    cluster = bench.cluster(*SETTINGS)
    command = [*program(str(seconds), str(bench.options.scale)), *(node.port for node in cluster.nodes)]
    load = bench.site.stack.enter_context(started(command, stdout=subprocess.PIPE))
    faults = list(judge(bench, watch(cluster, load, seconds)))
    assert load.stdout
    print(f"  {load.stdout.read().strip()}; the servers used {cluster.processor_s() / seconds:.2f} cores")
    if faults:
        raise Failure("; ".join(faults))
    print("  Memory and disk are flat. No error, election, reload or repair.")


SUITE = Suite("soak", "BullMQ, locks and a cache at maxmemory for 20 minutes; fails if memory or disk grow", [
    Row("SOAK", "a steady load on three nodes", soak, [program]),
], seconds=1200)
