"""Redis with two replicas behind HAProxy, and a failover that does what Sentinel does, without its delay."""

from dataclasses import replace

from harness.deployments import Deployment, Node
from harness.processes import wait_until
from harness.production import ClusterFiles
from harness.proxy import Proxy

from ..comparisons.mixed import start_everysec
from ..suite import Bench


class ReplicatedRedis(Deployment):
    def __init__(self, bench: Bench) -> None:
        files = ClusterFiles(bench.site, bench.options.ours)
        super().__init__(start_everysec(bench, files).nodes)
        self.credentials = files.credentials
        self.site = replace(bench.site, credentials=files.credentials)
        self.proxy = Proxy(self.site, [self.leader()])

    def fail_over(self) -> None:
        """Kills the primary, and promotes the replica that has most of its data. The old primary returns as a replica."""
        old, *replicas = self.nodes
        old.kill()
        wait_until("the replicas have lost their primary", lambda: not any(map(is_in_sync, replicas)))
        other, new = sorted(replicas, key=lambda node: int(node.info("replication")["slave_repl_offset"]))
        new.ask("REPLICAOF", "NO", "ONE")
        other.ask("REPLICAOF", new.host.address, new.port)
        self.proxy.redirect(new)
        self.nodes = [new, other, old]
        old.command += ["--replicaof", new.host.address, new.port]
        old.start()
        wait_until("the replicas are in sync", lambda: all(map(is_in_sync, self.nodes[1:])))


def is_in_sync(replica: Node) -> bool:
    return replica.info("replication")["master_link_status"] == "up"
