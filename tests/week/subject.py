"""What is aged: the files of `--new-cluster`, on three addresses of one network namespace, with a backup to a folder."""

from contextlib import contextmanager
from dataclasses import replace

from harness.deployments import SYNCED, Deployment, Node, Site
from harness.network import Host, Network
from harness.processes import output, wait_until
from harness.production import PORT, ClusterFiles, ProductionCluster


class Store:
    """The nodes reach the folder through a link, which can be turned to a file."""

    def __init__(self, directory):
        self.link = directory / "store"
        self.folder = directory / "mounted/backup"
        self.folder.mkdir(parents=True)
        self.link.symlink_to(self.folder.parent)
        self.url = f"file://{self.link}/backup"

    def point_to(self, path):
        new = self.link.with_suffix(".new")
        new.symlink_to(path)
        new.replace(self.link)

    @contextmanager
    def away(self):
        file = self.link.with_suffix(".file")
        file.touch()
        self.point_to(file)
        yield
        self.point_to(self.folder.parent)

    def snapshots(self):
        return len(list(self.folder.glob("snapshots/*")))

    def chains(self):
        return sorted(self.folder.glob("records/*"))

    def add_old_segments(self, count):
        """Adds a chain that no snapshot needs, and returns its folder."""
        staged = self.link.with_suffix(".old")
        staged.mkdir()
        for number in range(count):
            (staged / f"{number:010}").touch()
        return staged.rename(self.folder / f"records/{0:010}")


class Subject:
    def __init__(self, stack, directory, options, directives):
        self.server = options.server
        self.store = Store(directory)
        hosts = tuple(Host(f"10.201.0.{nth}") for nth in (1, 2, 3))
        output(["ip", "-batch", "-"], "link set lo up\n" + "".join(f"addr add {host.address} dev lo\n" for host in hosts))
        self.site = Site(stack, directory, Network(nodes=hosts))
        directives = ["--maxmemory", f"{options.maxmemory}mb", "--backup-url", self.store.url,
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
