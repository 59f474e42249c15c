"""The cluster that `--new-cluster` writes, on the hosts of a network of namespaces."""

from __future__ import annotations

import tempfile
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from .deployments import Credentials, Node, RaftDeployment, Site
from .processes import output, wait_until

PORT = "6379"


class ProductionCluster(RaftDeployment):
    """Each node is in a zone of its own. Only the paths in the files, and the address to bind, are changed."""

    def __init__(self, site: Site, server: str, prefix: Sequence[str] = (), directives: Sequence[str] = ()) -> None:
        self.files = Path(tempfile.mkdtemp(dir=site.directory), "cluster")
        hosts = site.network.nodes
        zones = [f"z{nth}" for nth in range(len(hosts))]
        output([server, "--new-cluster", *(host.address for host in hosts), "--zones", *zones, "--out", str(self.files)])
        self.credentials = Credentials(self.files / "ca.pem", (self.files / "password").read_text().strip())
        self.site = replace(site, credentials=self.credentials)
        super().__init__([Node(self.site, host, [*prefix, server, self.relocate(host.address), *directives], PORT)
                          for host in hosts])
        wait_until("all nodes vote", lambda: self.leader().ask("INFO", "raft").count("voter=yes") == len(hosts))
        self.wait_until_caught_up()

    def relocate(self, address: str) -> str:
        """Lets a node's configuration work where it was written, and returns its path."""
        folder = self.files / address
        file = folder / "holdfast.conf"
        file.write_text(file.read_text().replace("/etc/holdfast", str(folder)).replace("/var/lib/holdfast", str(folder)))
        return str(file)
