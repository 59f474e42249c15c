"""The faults. Each lasts for a `with` block, and only touches processes and namespaces of this trial."""

import signal
from collections.abc import Iterator
from contextlib import contextmanager

from harness.deployments import Node, Site
from harness.network import cut_off

from .systems import System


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


@contextmanager
def cut(site: Site, _system: System, node: Node) -> Iterator[None]:
    with cut_off(site.network, node.host):
        yield


BY_KIND = {"kill": kill, "pause": pause, "cut": cut}
