"""What happens to the node of busy workers. After each event, that node runs again."""

import signal
import time
from collections.abc import Iterator
from contextlib import contextmanager

from harness.deployments import Node
from harness.network import cut_off
from harness.processes import TIMEOUT_S, output, wait_until
from harness.production import ProductionCluster

# This is long enough for the proxy to drop the node, and too short for the leader to put its jobs back unasked.
ABSENCE_S = 4


def make_leader(cluster: ProductionCluster, node: Node) -> None:
    if (leader := cluster.leader()) is not node:
        leader.ask("RAFT.TRANSFER_LEADER", node.info("raft")["raft_node_id"])
        wait_until("the chosen node leads", lambda: cluster.leader() is node)


def kill(cluster: ProductionCluster, node: Node) -> None:
    node.kill()
    cluster.leader()
    node.start()


def hang_and_die(cluster: ProductionCluster, node: Node) -> None:
    node.process.send_signal(signal.SIGSTOP)
    time.sleep(ABSENCE_S)
    kill(cluster, node)


def hang(_cluster: ProductionCluster, node: Node) -> None:
    node.process.send_signal(signal.SIGSTOP)
    time.sleep(ABSENCE_S)
    node.process.send_signal(signal.SIGCONT)


@contextmanager
def without_power(node: Node) -> Iterator[None]:
    """Nobody gets a reset, nor learns that the host is unreachable."""
    nft = [*node.host.prefix, "nft", "-f", "-"]
    output(nft, "add table ip dead\nadd chain ip dead out { type filter hook output priority 0; policy drop; }\n")
    node.kill()
    yield
    output(nft, "delete table ip dead\n")
    node.start()


def cut(cluster: ProductionCluster, node: Node) -> None:
    with cut_off(cluster.site.network, node.host):
        time.sleep(ABSENCE_S)


def restart_all(cluster: ProductionCluster, first: Node) -> None:
    for node in sorted(cluster.nodes, key=lambda node: node is not first):
        node.process.terminate()
        node.process.wait(TIMEOUT_S)
        node.start()
        cluster.wait_until_caught_up()


def transfer(_cluster: ProductionCluster, node: Node) -> None:
    node.ask("RAFT.TRANSFER_LEADER")
