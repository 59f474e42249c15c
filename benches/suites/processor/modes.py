"""How the servers keep their data while they are measured."""

from collections.abc import Sequence

from harness.deployments import SYNCED, Cluster, Node

from ..suite import Bench

MEMORY, JOURNAL, LEADER = MODES = ("memory", "journal", "leader")


def start_peer(bench: Bench, command: Sequence[str]) -> Node:
    """Also beside a leader, the peer is one server that syncs each write."""
    return bench.server(command if bench.options.mode == MEMORY else [*command, *SYNCED]).leader()


def start_ours(bench: Bench, command: Sequence[str]) -> Node:
    """Returns the node whose time counts."""
    return Cluster(bench.site, command).leader() if bench.options.mode == LEADER else start_peer(bench, command)
