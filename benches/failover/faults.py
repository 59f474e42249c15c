"""The faults. Each lasts for a `with` block, and only touches processes and namespaces of this trial."""

from __future__ import annotations

import signal
from collections.abc import Iterator
from contextlib import contextmanager

from harness.deployments import Node, Site
from harness.network import Host
from harness.processes import output

from .systems import System

# No host has this hardware address, so packets for it vanish without an error, as in a real partition.
NOWHERE = "02:00:00:00:00:01"


@contextmanager
def kill(_site: Site, system: System, node: Node) -> Iterator[None]:
    node.kill()
    yield
    system.restart(node)


@contextmanager
def pause(_site: Site, _system: System, node: Node) -> Iterator[None]:
    node.process.send_signal(signal.SIGSTOP)
    yield
    node.process.send_signal(signal.SIGCONT)


def redirect(source: Host, target: Host, hardware_address: str) -> str:
    """Sends the packets from `source` for `target` to this hardware address. Returns the previous one."""
    neighbours, device = [*source.prefix, "ip", "neigh"], ["dev", "eth0"]
    words = output([*neighbours, "show", target.address, *device]).split()
    output([*neighbours, "replace", target.address, "lladdr", hardware_address, "nud", "permanent", *device])
    return words[words.index("lladdr") + 1]


@contextmanager
def cut(site: Site, _system: System, node: Node) -> Iterator[None]:
    """Cuts the node's host off from the other two. Clients still reach all three."""
    others = [host for host in site.network.nodes if host != node.host]
    links = [link for other in others for link in ((node.host, other), (other, node.host))]
    previous = {link: redirect(*link, NOWHERE) for link in links}
    yield
    for link, hardware_address in previous.items():
        redirect(*link, hardware_address)


BY_KIND = {"kill": kill, "pause": pause, "cut": cut}
