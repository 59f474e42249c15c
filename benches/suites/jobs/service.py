"""Imitates the two Services of the Helm chart by address translation, which like kube-proxy closes no connection.

All clients share one host, so each has an address of its own for the Service, which stands for its source address.
"""

from collections.abc import Callable, Mapping, Sequence

from harness.deployments import Node
from harness.processes import output
from harness.production import PORT

PRODUCER = "10.200.0.100"
WORKERS = [f"10.200.0.{101 + nth}" for nth in range(4)]

# Says to which of the ready nodes the connections of each worker go.
Endpoints = Callable[[Sequence[Node]], Mapping[str, Sequence[Node]]]


def address(client: str) -> str:
    return f"{client}:{PORT}"


def route(endpoints: Mapping[str, Sequence[Node]]) -> None:
    """From now on, the new connections of each client go to one of its nodes, at random."""
    rules = []
    for client, nodes in endpoints.items():
        choices = ", ".join(f"{nth} : {node.host.address}" for nth, node in enumerate(nodes))
        rules.append(f"add rule ip service out ip daddr {client} dnat to numgen random mod {len(nodes)} map {{ {choices} }}")
    output([*endpoints[PRODUCER][0].clients.prefix, "nft", "-f", "-"], "\n".join([
        "add table ip service",
        "add chain ip service out { type nat hook output priority -100; }",
        "flush chain ip service out",
        *rules, ""]))


def spread(nodes: Sequence[Node]) -> dict[str, Sequence[Node]]:
    """The endpoints of the workers in the usual Service."""
    return dict.fromkeys(WORKERS, nodes)


def sticky(nodes: Sequence[Node]) -> dict[str, Sequence[Node]]:
    """The same with `sessionAffinity: ClientIP`."""
    return {worker: [nodes[nth % len(nodes)]] for nth, worker in enumerate(WORKERS)}
