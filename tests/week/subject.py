"""What is aged: the files of `--new-cluster`, on three addresses of one network namespace, with a backup."""

from dataclasses import replace

from harness.deployments import SYNCED, Deployment, Node, Site
from harness.network import Host, Network
from harness.processes import output, wait_until
from harness.production import PORT, ClusterFiles, ProductionCluster
from stores import Bucket, Folder


class Subject:
    def __init__(self, stack, directory, options, directives):
        self.server = options.server
        hosts = tuple(Host(f"10.201.0.{nth}") for nth in (1, 2, 3))
        output(["ip", "-batch", "-"], "link set lo up\n" + "".join(f"addr add {host.address} dev lo\n" for host in hosts))
        self.store = Bucket(stack, directory, options.s3) if options.s3 else Folder(directory)
        self.site = Site(stack, directory, Network(nodes=hosts))
        directives = ["--maxmemory", f"{options.maxmemory}mb", "--backup-url", self.store.url, *self.store.directives,
                      "--enable-debug-command", "yes", *directives]
        if options.members == len(hosts):
            self.deployment = ProductionCluster(self.site, self.server, directives=directives)
            self.files = self.deployment.files
        else:
            self.files = ClusterFiles(self.site, self.server)
            mode = [] if options.members else ["--raft", "no", *SYNCED]
            command = [self.server, self.files.relocate(hosts[0].address), "--raft-peers", "", *mode, *directives]
            node = Node(replace(self.site, credentials=self.files.credentials), hosts[0], command, PORT)
            if options.members:
                node.ask("RAFT.CLUSTER", "INIT")
            self.deployment = Deployment([node])
        self.nodes = self.deployment.nodes
        self.leader = self.deployment.leader

    def start(self, node):
        node.start()
        wait_until("the node has its data", lambda: node.ask("DBSIZE") and node.info("raft").get("raft_caught_up") != "no")

    def backup_age_s(self):
        info = self.leader().info("persistence")
        age_s = float(info["backup_age_seconds"])
        return float("inf") if info["backup_error"] or age_s < 0 else age_s

    def is_backed_up(self):
        return self.backup_age_s() <= 5
