"""How long the clients behind the packaged HAProxy wait while the nodes restart in turn."""

import json
import time
from functools import partial

from harness.deployments import Node
from harness.processes import TIMEOUT_S, wait_until

from .. import libraries
from ..comparisons.zones import in_zones
from ..loads import Program
from ..overload.services import Service, holdfast
from ..suite import Bench, Row, Suite
from ..table import middle, number

KINDS = {"stayed": "a client of another node", "moved": "a client of that node", "visited": "a new connection"}


def program() -> list[str]:
    return libraries.node("restarts.js")


def add_client(service: Service, clients: Program, node: Node) -> None:
    """The proxy sends new connections to the leader, so this node must lead for a moment."""
    leader = service.deployment.leader()
    if leader is not node:
        leader.ask("RAFT.TRANSFER_LEADER", node.info("raft")["raft_node_id"])
    wait_until("HAProxy knows the new leader", lambda: service.proxy.leaders() == [service.deployment.nodes.index(node)])
    clients.confirm(f"add {service.proxy.address}")


def restart(clients: Program, node: Node, seconds: float) -> dict[str, float]:
    """Returns the longest wait of each kind of client, until `seconds` after the node has caught up."""
    role = node.info("raft")["raft_role"]
    node.process.terminate()
    node.process.wait(TIMEOUT_S)
    node.start()
    wait_until("the node has caught up", lambda: node.info("raft")["raft_caught_up"] == "yes")
    time.sleep(seconds)
    waits_ms: dict[str, float] = json.loads(clients.ask("report"))
    print(f"  a {role}: {', '.join(f'{kind} {ms:.0f} ms' for kind, ms in waits_ms.items())}", flush=True)
    return waits_ms


def measure(bench: Bench) -> None:
    bench = in_zones(bench)
    service = holdfast(bench)
    nodes = list(service.deployment.nodes)
    clients = Program(bench.site.stack, bench.site.network.clients, [*service.environment(), *program()])
    clients.confirm(f"visit {service.proxy.address}")
    found: list[dict[str, float]] = []
    for nth in range(bench.options.rounds):
        # Each round begins with clients at all nodes, and with another leader.
        for place in range(len(nodes)):
            add_client(service, clients, nodes[(nth + place) % len(nodes)])
        clients.ask("report")
        # The next node stops as soon as the last one has caught up.
        found.extend(restart(clients, node, bench.options.seconds if node is nodes[-1] else 0) for node in nodes)
    for kind, title in KINDS.items():
        waits_ms = [waits[kind] for waits in found]
        bench.report((f"longest wait in each of {len(found)} restarts, ms", "median", "longest"), title,
                     middle(waits_ms), number(max(waits_ms)))


SUITE = Suite("restarts", "the waits of clients behind HAProxy during rolling restarts; needs root", [
    Row("ROLLING", "rolling restarts", measure, [partial(libraries.require, "haproxy"), program]),
], rounds=7, needs_disk=True)
