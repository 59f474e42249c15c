"""Runs a steady load on three nodes for long, and judges that nothing grows and nothing goes wrong."""

from __future__ import annotations

import shlex
import subprocess
import sys
import tempfile
import time
from argparse import Namespace
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, suppress
from pathlib import Path

from . import libraries
from .deployments import Cluster, Node, Site
from .network import Network
from .processes import TIMEOUT_S, Failure, started, unwind_on_signals

MIB = 1 << 20
SETTINGS = ["--maxmemory", "64mb", "--maxmemory-policy", "allkeys-lru", "--evictable-keys", "cache:*",
            "--activedefrag", "yes", "--raft-client-mode", "standalone"]
# Fields of INFO that must not change.
CONSTANT = ("raft_term", "raft_reloads", "raft_differences", "total_error_replies")
# Snapshots make a sawtooth, so the peaks of the last two quarters are compared. The later one may be higher by a
# share and by these bytes: the disk is taken by whole segments of the log.
GROWTH_MAX = 0.05
SLACK = {"used": 2 * MIB, "resident": 4 * MIB, "disk": 64 * MIB}
SAMPLES = 600

Sample = dict[str, int]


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
        for node, samples in zip(cluster.nodes, series):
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


def judge(series: Sequence[Sequence[Sample]]) -> Iterator[str]:
    """Prints the peaks, and yields what is wrong."""
    half, last = len(series[0]) // 2, len(series[0]) * 3 // 4
    print("\n| node | MiB | peak of the third quarter | of the fourth |\n| --- | --- | --- | --- |")
    for number, samples in enumerate(series, 1):
        for name, slack in SLACK.items():
            before, after = (max(each[name] for each in part) for part in (samples[half:last], samples[last:]))
            print(f"| {number} | {name} | {before / MIB:.1f} | {after / MIB:.1f} |")
            if after > before * (1 + GROWTH_MAX) + slack:
                yield f"'{name}' of node {number} grows"
    for name in ("evicted_keys", "expired_keys"):
        if not any(0 < samples[half][name] < samples[-1][name] for samples in series):
            yield f"{name} did not grow in both halves: run for longer, or with --ours-args '--maxmemory 16mb'"


def soak(args: Namespace) -> None:
    if args.seconds < 10 or args.scale <= 0:
        raise Failure("--seconds must be at least 10, and --scale positive")
    program = libraries.node("soak.js", str(args.seconds), str(args.scale))
    with ExitStack() as stack:
        directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-soak-", dir=args.data)))
        cluster = Cluster(Site(stack, directory, Network()), [args.ours, *SETTINGS, *shlex.split(args.ours_args)])
        load = stack.enter_context(started([*program, *(node.port for node in cluster.nodes)], stdout=subprocess.PIPE))
        faults = list(judge(watch(cluster, load, args.seconds)))
        assert load.stdout
        print(f"\n{load.stdout.read().strip()}; the servers used {cluster.usage()[0] / args.seconds:.2f} cores")
    if faults:
        raise Failure("; ".join(faults))
    print("Memory and disk are flat. No error, election, reload or repair.")


def run(args: Namespace) -> None:
    unwind_on_signals()
    try:
        soak(args)
    except Failure as failure:
        sys.exit(f"bench: {failure}")
