"""The two systems on the harness's deployments: their settings, who is primary, and how a node returns."""

from collections.abc import Sequence
from itertools import pairwise
from typing import Protocol

from harness.deployments import Cluster, Node, Site, primary_with_replicas

SERVICE = "mymaster"
# The strictest setting: replicas acknowledge once a second, and 0 turns the rule off.
REDIS_SAFETY = ["--min-replicas-to-write", "1", "--min-replicas-max-lag", "1"]
# After a split vote, Sentinels wait twice this long. The default is three minutes.
FAILOVER_TIMEOUT_MS = 3000


class System(Protocol):
    nodes: Sequence[Node]
    # What the clients ask for the primary.
    sentinels: Sequence[Node]

    def healthy_primary(self) -> Node | None:
        """Returns the primary if all other nodes follow it, so that the system can survive a fault."""

    def restart(self, node: Node) -> None:
        """Starts a killed node on its old directory."""


class Holdfast:
    """Three nodes with default timers. Each answers Sentinel clients itself."""

    def __init__(self, site: Site, server: str, redeliver_keys: str) -> None:
        setting = ["--redeliver-keys", redeliver_keys] if redeliver_keys else []
        self.nodes: Sequence[Node] = Cluster(site, [server, "--sentinel", "yes", *setting]).nodes
        self.sentinels = self.nodes

    def healthy_primary(self) -> Node | None:
        # A node that is loading its data has no role yet.
        roles = [node.info("raft").get("raft_role", "") for node in self.nodes]
        is_healthy = sorted(roles) == ["follower"] * (len(roles) - 1) + ["leader"]
        return self.nodes[roles.index("leader")] if is_healthy else None

    def restart(self, node: Node) -> None:
        node.start()


class RedisWithSentinel:
    """A primary and two replicas, with a Sentinel on each of their hosts."""

    def __init__(self, site: Site, server: str, down_after_ms: int) -> None:
        self.nodes: Sequence[Node] = primary_with_replicas(site, [server, *REDIS_SAFETY]).nodes
        primary, sentinels = self.nodes[0], []
        for node in self.nodes:
            configuration = site.directory / f"sentinel-{node.port}.conf"
            configuration.write_text(
                f"sentinel monitor {SERVICE} {primary.host.address} {primary.port} {len(self.nodes) // 2 + 1}\n"
                f"sentinel down-after-milliseconds {SERVICE} {down_after_ms}\n"
                f"sentinel failover-timeout {SERVICE} {FAILOVER_TIMEOUT_MS}\n")
            sentinels.append(Node(site, node.host, [server, str(configuration), "--sentinel"]))
        self.sentinels: Sequence[Node] = sentinels

    def primary_of(self, sentinel: Node) -> Node:
        address = sentinel.ask("SENTINEL", "GET-MASTER-ADDR-BY-NAME", SERVICE).split()
        return next(node for node in self.nodes if [node.host.address, node.port] == address)

    def sees_all(self, sentinel: Node) -> bool:
        """Whether a Sentinel knows all replicas and other Sentinels, and takes none for down."""
        for subcommand, healthy in (("REPLICAS", "slave"), ("SENTINELS", "sentinel")):
            lines = sentinel.ask("SENTINEL", subcommand, SERVICE).splitlines()
            flags = [value for name, value in pairwise(lines) if name == "flags"]
            if flags != [healthy] * (len(self.nodes) - 1):
                return False
        return True

    def healthy_primary(self) -> Node | None:
        primary = self.primary_of(self.sentinels[0])
        is_healthy = (
            primary.info("replication").get("min_slaves_good_slaves") == str(len(self.nodes) - 1)
            and all(self.primary_of(each) is primary and self.sees_all(each) for each in self.sentinels))
        return primary if is_healthy else None

    def restart(self, node: Node) -> None:
        # Asks a Sentinel first, as a careful start script does, so that a node never returns as a second primary.
        primary = self.primary_of(self.sentinels[0])
        source = ["no", "one"] if primary is node else [primary.host.address, primary.port]
        node.command += ["--replicaof", *source]
        node.start()
