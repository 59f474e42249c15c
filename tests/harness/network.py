"""Where the nodes and their clients run: on loopback, or in network namespaces with delayed links.

The clients have a namespace too, so the machine's own addresses and routes never change.
"""

import itertools
import os
import random
import socket
import subprocess
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path

from .processes import ROOT, Failure, output, started

NODES = 3
# Below the ports that Linux gives to outgoing connections. Other runs on the machine begin elsewhere.
PORTS = range(25_000, 32_000)
port_numbers = itertools.count(random.randrange(len(PORTS)))
# No host has this hardware address, so packets for it vanish without an error, as in a real partition.
NOWHERE = "02:00:00:00:00:01"


@dataclass(frozen=True)
class Host:
    address: str = "127.0.0.1"
    # The words that start a command line on this host.
    prefix: tuple[str, ...] = ()

    @contextmanager
    def entered(self) -> Iterator[None]:
        """The sockets that this thread opens within the block belong to this host."""
        if not self.prefix:
            yield
            return
        with open("/proc/thread-self/ns/net") as own, open(f"/run/netns/{self.prefix[-1]}") as other:
            os.setns(other, os.CLONE_NEWNET)
            try:
                yield
            finally:
                os.setns(own, os.CLONE_NEWNET)


@dataclass(frozen=True)
class Network:
    clients: Host = Host()
    nodes: tuple[Host, ...] = (Host(),) * NODES


def loopback(nodes: int = NODES) -> Network:
    return Network(nodes=(Host(),) * nodes)


def free_port() -> str:
    for number in itertools.islice(port_numbers, len(PORTS)):
        with socket.socket() as probe, suppress(OSError):
            probe.bind((Host.address, PORTS[number % len(PORTS)]))
            return str(probe.getsockname()[1])
    raise Failure(f"no port from {PORTS.start} to {PORTS.stop} is free")


def ip(namespace: str, *lines: str) -> None:
    output(["ip", "-n", namespace, "-batch", "-"], "\n".join(lines) + "\n")


def plug_in(hub: str, n: int, host: Host) -> None:
    space = host.prefix[-1]
    ip(hub, f"link add node{n} type veth peer name eth0 address 02:00:00:00:01:{n:02x} netns {space}",
       f"link set node{n} master hub up")
    ip(space, "link set lo up", f"addr add {host.address}/24 dev eth0", "link set eth0 up")


def delayed(stack: ExitStack, scratch: Path, delay_ms: int) -> Network:
    """Makes a network whose frames take `delay_ms` from node to node, and no time to and from clients."""
    if os.geteuid() != 0:
        raise Failure("delayed links need network namespaces, and so root")
    hub, *spaces = names = [f"holdfast-apps-{os.getpid()}-{n}" for n in range(1 + NODES)]
    for name in names:
        output(["ip", "netns", "add", name])
        stack.callback(output, ["ip", "netns", "delete", name])
    clients, *nodes = (Host(f"10.200.0.{n + 1}", ("ip", "netns", "exec", name)) for n, name in enumerate(names))

    # The relay of the tests also works on kernels without netem. It defines the hardware addresses below.
    program = str(scratch / "relay")
    output(["cc", "-O2", "-o", program, str(ROOT / "tests/src/relay.c")])
    relay = stack.enter_context(
        started([*clients.prefix, program, "relay"], stdin=subprocess.PIPE, stdout=subprocess.PIPE))
    assert relay.stdout
    if (said := relay.stdout.readline().strip()) != "ready":
        raise Failure(f"the relay did not start: {said}")

    ip(hub, "link set lo up", "link add hub address 02:00:00:00:03:00 type bridge",
       f"addr add {clients.address}/24 dev hub", "link set hub up", "link set relay master hub txqueuelen 10000 up")
    high, low = divmod(delay_ms, 256)
    for n, space in enumerate(spaces):
        plug_in(hub, n, nodes[n])
        ip(space, *(f"neigh replace {node.address} lladdr 06:{to:02x}:{high:02x}:{low:02x}:00:00 nud permanent dev eth0"
                    for to, node in enumerate(nodes) if to != n))
    return Network(clients, tuple(nodes))


def redirect(source: Host, target: Host, hardware_address: str) -> str:
    """Sends the packets from `source` for `target` to this hardware address. Returns the previous one."""
    neighbours, device = [*source.prefix, "ip", "neigh"], ["dev", "eth0"]
    words = output([*neighbours, "show", target.address, *device]).split()
    output([*neighbours, "replace", target.address, "lladdr", hardware_address, "nud", "permanent", *device])
    return words[words.index("lladdr") + 1]


@contextmanager
def cut_off(network: Network, host: Host) -> Iterator[None]:
    """Cuts a host of a delayed network off from the other nodes. Clients still reach all."""
    links = [link for other in network.nodes if other != host for link in ((host, other), (other, host))]
    previous = {link: redirect(*link, NOWHERE) for link in links}
    yield
    for link, hardware_address in previous.items():
        redirect(*link, hardware_address)
