"""The cluster that `--new-cluster` writes, on the hosts of a network of namespaces."""

import tempfile
from collections.abc import Sequence
from dataclasses import replace
from pathlib import Path

from .deployments import Credentials, Node, RaftDeployment, Site
from .processes import output, wait_until

PORT = "6379"


class ClusterFiles:
    """What `--new-cluster` writes for the hosts of a site, each in a zone of its own."""

    def __init__(self, site: Site, server: str, client_names: Sequence[str] = (), options: Sequence[str] = ()) -> None:
        self.directory = Path(tempfile.mkdtemp(dir=site.directory), "cluster")
        addresses = [host.address for host in site.network.nodes]
        zones = [f"z{nth}" for nth in range(len(addresses))]
        names = ["--client-names", *client_names] if client_names else []
        output([server, "--new-cluster", *addresses, "--zones", *zones, *names, *options, "--out", str(self.directory)])
        self.credentials = Credentials(self.directory / "ca.pem", (self.directory / "password").read_text().strip())

    def relocate(self, address: str) -> str:
        """Lets a node's configuration work where it was written, and returns its path."""
        folder = self.directory / address
        file = folder / "holdfast.conf"
        text = file.read_text().replace("/etc/holdfast", str(folder)).replace("/var/lib/holdfast", str(folder))
        file.write_text(text.replace("admin-bind * -::*", f"admin-bind {address}"))
        return str(file)

    def redis_directives(self, address: str) -> list[str]:
        """Returns the directives that give a Redis the certificate and the password of that node."""
        folder = self.directory / address
        return ["--tls-cert-file", str(folder / "server.pem"), "--tls-key-file", str(folder / "server.key"),
                "--tls-auth-clients", "no", "--requirepass", self.credentials.password]


class ProductionCluster(RaftDeployment):
    """Each node is in a zone of its own. Only the paths in the files, and the address to bind, are changed."""

    def __init__(self, site: Site, server: str, prefix: Sequence[str] = (), directives: Sequence[str] = (),
                 client_names: Sequence[str] = (), options: Sequence[str] = ()) -> None:
        """`options` are further ones for `--new-cluster`."""
        files, hosts = ClusterFiles(site, server, client_names, options), site.network.nodes
        self.files = files
        self.credentials = files.credentials
        self.site = replace(site, credentials=self.credentials)
        super().__init__([Node(self.site, host, [*prefix, server, files.relocate(host.address), *directives], PORT)
                          for host in hosts])
        wait_until("all nodes vote", lambda: self.leader().ask("INFO", "raft").count("voter=yes") == len(hosts))
        self.wait_until_caught_up()
