"""HAProxy on the clients' host: the packaged file in front of a cluster, or a plain one in front of one node."""

import csv
import re
import socket
import subprocess
import tempfile
from collections.abc import Sequence
from pathlib import Path

from .deployments import Node, Site
from .network import Host, free_port
from .processes import ROOT, TIMEOUT_S, Failure, processor_s, started, wait_until

PACKAGED = ROOT / "server/packaging/haproxy/haproxy.cfg"
# What the packaged file calls the nodes.
NAMES = ("a", "b", "c")


def packaged(nodes: Sequence[str], listen: str) -> str:
    """Returns the packaged file for the nodes at these IP addresses. It has no resolvers, so it asks no name server."""
    text = re.sub(r"^resolvers dns\n(?: .*\n)*", "", PACKAGED.read_text(), flags=re.M)
    text = text.replace(" resolvers dns init-addr none", "").replace("bind :6379", f"bind {listen}")
    for name, address in zip(NAMES, nodes, strict=True):
        text = text.replace(f"{name}.example.com", address)
    if listen not in text or re.search(r"^[^#\n]*(resolvers|example\.com)", text, re.M):
        raise Failure(f"{PACKAGED.name} has changed: adapt {Path(__file__).name} to it")
    return text


def plain(node: str, listen: str) -> str:
    """Returns a file without checks. It has no retries, because each would make a client wait for a second."""
    return (f"listen plain\n    mode tcp\n    bind {listen}\n    retries 0\n    timeout connect 10s\n"
            f"    timeout client 24d\n    timeout server 24d\n    server only {node}\n")


class Proxy:
    def __init__(self, site: Site, nodes: Sequence[Node]) -> None:
        """Several nodes are a cluster of `--new-cluster`."""
        self.address = f"{Host.address}:{free_port()}"
        self.has_checks = len(nodes) > 1
        sections = (packaged([node.host.address for node in nodes], self.address) if self.has_checks
                    else plain(nodes[0].address, self.address))
        # Not in the site's directory, because the path of a Unix socket must be short.
        directory = Path(site.stack.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-proxy-")))
        self.control, self.log, file = directory / "control", directory / "log", directory / "haproxy.cfg"
        file.write_text(f"global\n    stats socket {self.control} level admin\n\n{sections}")
        with self.log.open("w") as log:
            self.process = site.stack.enter_context(started(
                [*site.network.clients.prefix, "haproxy", "-db", "-f", str(file)], stdout=log, stderr=subprocess.STDOUT))
        self.wait_until_ready()

    def ask(self, command: str) -> list[str]:
        """Returns the lines with which HAProxy answers a command at its control socket."""
        if self.process.poll() is not None:
            raise RuntimeError(f"HAProxy has ended:\n{self.log.read_text()[-2000:]}")
        try:
            with socket.socket(socket.AF_UNIX) as control:
                control.settimeout(TIMEOUT_S)
                control.connect(str(self.control))
                control.sendall(f"{command}\n".encode())
                with control.makefile() as lines:
                    return list(lines)
        except OSError as error:
            raise Failure(f"HAProxy does not answer: {error}") from None

    def servers(self) -> dict[str, dict[str, str]]:
        """Returns the statistics of each `BACKEND/SERVER`."""
        return {f"{line['# pxname']}/{line['svname']}": line for line in csv.DictReader(self.ask("show stat -1 4 -1"))}

    def redirect(self, node: Node) -> None:
        """Sends the new connections of a plain proxy to another node."""
        self.ask(f"set server plain/only addr {node.host.address} port {node.port}")

    def is_ready(self) -> bool:
        states = {name: line["status"] for name, line in self.servers().items()}
        return not self.has_checks or (all(states[f"holdfast/{name}"] == "UP" for name in NAMES)
                                       and sorted(states[f"leader/{name}"] for name in NAMES) == ["DOWN", "DOWN", "UP"])

    def leaders(self) -> list[int]:
        """Returns the places of the nodes that it takes for the leader."""
        servers = self.servers()
        return [nth for nth, name in enumerate(NAMES) if servers[f"leader/{name}"]["status"] == "UP"]

    def wait_until_ready(self) -> None:
        wait_until("HAProxy has all nodes, and knows the leader", self.is_ready)

    def failed_checks(self) -> int:
        """HAProxy counts only the checks of entries that are up, so a follower's answer that it does not lead is none."""
        return sum(int(line["chkfail"] or 0) for line in self.servers().values())

    def processor_s(self) -> float:
        return processor_s(self.process)
