"""Trains a server that counts: `python3 -m training SERVER`. It needs no root.

The compiler optimises what never ran for size, so the training must be broad. Each server ends in order, because
only then does it write its counts.
"""

import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager
from pathlib import Path

from harness.deployments import Deployment, Site
from harness.network import Network
from harness.processes import Failure, unwind_on_signals

from . import conversations, loads, servers

Stage = Callable[[Site, str], Deployment]


def recommended_cluster(site: Site, server: str) -> Deployment:
    cluster = servers.recommended_cluster(site, server)
    for node in cluster.leader(), cluster.follower():
        loads.writes_and_reads(node)
        loads.lone_writes(node)
        loads.every_type(node, repeats=10)
        conversations.hold_all(node)
    loads.fill(cluster.leader())
    servers.snapshot_and_restart(cluster, cluster.follower())
    cluster.leader().ask("RAFT.TRANSFER_LEADER")
    return cluster


def plain_cluster(site: Site, server: str) -> Deployment:
    cluster = servers.plain_cluster(site, server)
    loads.default_tests(cluster.leader(), requests=5_000)
    for node in cluster.leader(), cluster.follower():
        loads.writes_and_reads(node)
        loads.lone_writes(node)
    return cluster


def server_in_memory(site: Site, server: str) -> Deployment:
    single = servers.single(site, server)
    node = single.leader()
    loads.default_tests(node, requests=10_000)
    loads.default_tests(node, requests=50_000, pipeline=16)
    loads.every_type(node, repeats=100)
    conversations.hold_all(node)
    loads.full_cache(node)
    return single


def server_with_journal(site: Site, server: str) -> Deployment:
    single = servers.single(site, server, "--appendonly", "yes", "--appendfsync", "always")
    node = single.leader()
    loads.writes_and_reads(node)
    loads.every_type(node, repeats=10)
    loads.fill(node)
    servers.snapshot_and_restart(single, node)
    return single


STAGES: dict[str, Stage] = {
    "a cluster with TLS, the lease and a backup": recommended_cluster,
    "a cluster without them": plain_cluster,
    "one server in memory": server_in_memory,
    "one server with its journal": server_with_journal,
}


@contextmanager
def new_site() -> Iterator[Site]:
    with tempfile.TemporaryDirectory(prefix="holdfast-training-") as directory, ExitStack() as stack:
        yield Site(stack, Path(directory), Network())


def main(server: str) -> None:
    unwind_on_signals()
    began = time.monotonic()
    for nth, (title, stage) in enumerate(STAGES.items(), 1):
        print(f"  {nth} of {len(STAGES)}, after {time.monotonic() - began:.0f} s: {title}", flush=True)
        with new_site() as site:
            servers.stop(stage(site, server).nodes)
    print(f"  the training took {time.monotonic() - began:.0f} s")


if __name__ == "__main__":
    try:
        main(*sys.argv[1:])
    except Failure as failure:
        sys.exit(f"training: {failure}")
