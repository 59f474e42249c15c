"""Three nodes with the packaged settings, on hosts of their own, and the outages of such a cluster."""
import time
from contextlib import ExitStack
from pathlib import Path

from nodes import deployments, network, processes

OUTAGES = ("restart", "power", "majority")
LINK_DELAY_MS = 1
BOOT_S = 5
# Three times raft-wait-timeout.
NO_MAJORITY_S = 15


class Outages:
    """The applications connect to `gateway`, which is a follower when an outage begins."""

    def __init__(self, binary: str, directory: Path, cleanup: ExitStack) -> None:
        self.network = network.delayed(cleanup, directory, LINK_DELAY_MS)
        site = deployments.Site(cleanup, directory, self.network)
        self.servers = deployments.Cluster(site, [binary, str(processes.ROOT / "holdfast.conf")])
        self.gateway = self.servers.follower()

    def exits(self) -> list[str]:
        return [f"the node at {node.address} exited" for node in self.servers.nodes if not node.is_running()]

    def settle(self) -> None:
        self.servers.wait_until_caught_up()
        while self.servers.leader() is self.gateway:
            processes.wait_until("the gateway hands over", lambda: self.gateway.ask("RAFT.TRANSFER_LEADER"))

    def restart(self) -> str:
        for node in self.servers.nodes:
            node.process.terminate()
            node.process.wait(processes.TIMEOUT_S)
            node.start()
            self.settle()
        return "restarted one node after the other"

    def power(self) -> str:
        for node in (self.servers.leader(), self.gateway):
            self.cut_power([node], BOOT_S)
        return "the leader lost power, and then the gateway"

    def majority(self) -> str:
        self.cut_power([node for node in self.servers.nodes if node is not self.gateway], NO_MAJORITY_S)
        return f"the gateway was alone for {NO_MAJORITY_S} s"

    def cut_power(self, nodes: list[deployments.Node], seconds: float) -> None:
        with ExitStack() as dark:
            for node in nodes:
                dark.enter_context(network.powered_off(self.network, node.host))
                node.kill()
            time.sleep(seconds)
        for node in nodes:
            node.start()
        self.settle()
