"""How long ioredis clients need to return after their server is killed, and where that time goes."""

import json
from typing import NamedTuple

from harness.deployments import RaftDeployment
from harness.processes import TIMEOUT_S, next_line, processor_s

from .. import libraries
from ..comparisons.zones import in_zones
from ..loads import Program
from ..suite import Bench
from ..table import number
from .services import Service, holdfast, single_redis, single_redis_with_tls

CLIENTS = 1000
RETURN_TIMEOUT_S = 30
COST_COLUMNS = ("during the return", "processor s: clients", "… proxy", "… servers", "elections")
PHASE_COLUMNS = ("a client's mean time, s", "until its last attempt", "connecting", "AUTH and INFO", "the write", "attempts")


class Return(NamedTuple):
    """What `clients/reconnect.js` says about one kill."""

    # When each client had its write acknowledged, in rising order. Those that missed the timeout are left out.
    returned_s: list[float]
    # The means of the four phases of `PHASE_COLUMNS`.
    phases_s: list[float]
    attempts: float
    errors: dict[str, int]

    def time_of(self, nth: int) -> str:
        return number(self.returned_s[nth]) if nth < len(self.returned_s) else f"over {RETURN_TIMEOUT_S}"


def program() -> list[str]:
    return libraries.node("reconnect.js")


def connect(bench: Bench, service: Service, count: int) -> Program:
    clients = Program(bench.site.stack, bench.site.network.clients, [*service.environment(), *program()])
    clients.confirm(f"connect {service.proxy.address} {count}")
    return clients


def read_return(clients: Program) -> Return:
    return Return(**json.loads(next_line(clients.process, "watch", RETURN_TIMEOUT_S + TIMEOUT_S)))


def kill_leader(bench: Bench, service: Service, count: int) -> None:
    """Redis restarts at once. Holdfast's node stays dead, and another one takes over."""
    crowd = connect(bench, service, count)
    # The crowd shares one thread, which handshakes keep busy. A client in another process shows the service's own delay.
    lone = connect(bench, service, 1)
    deployment, term = service.deployment, service.counters().term
    leader, is_cluster = deployment.leader(), isinstance(deployment, RaftDeployment)

    def used_s() -> list[float]:
        survivors = sum(node.processor_s() for node in deployment.nodes if node is not leader)
        return [processor_s(crowd.process), service.proxy.processor_s(), survivors]

    before = used_s()
    for clients in crowd, lone:
        clients.confirm(f"watch {RETURN_TIMEOUT_S}")
    leader.kill()
    if not is_cluster:
        leader.start()
    returned = read_return(crowd)
    spent_s = [now - then for now, then in zip(used_s(), before, strict=True)]
    if not is_cluster:
        spent_s[-1] += leader.processor_s()
    if returned.errors:
        print(f"  the clients' errors: {returned.errors}", flush=True)
    columns = (f"{count:,} clients write again after a kill, s", "half of them", "all", "a client in its own process")
    bench.report(columns, service.name, returned.time_of(count // 2), returned.time_of(count - 1), read_return(lone).time_of(0))
    bench.detail(COST_COLUMNS, service.name, *map(number, spent_s), str(service.term() - term) if is_cluster else "")
    bench.detail(PHASE_COLUMNS, service.name, *map(number, (*returned.phases_s, returned.attempts)))


def measure(bench: Bench) -> None:
    """There is one kill for each side, because connecting the clients takes as long as their return."""
    zones = in_zones(bench)
    for start in single_redis, single_redis_with_tls, holdfast:
        with zones.apart() as own:
            kill_leader(own, start(own), bench.scaled(CLIENTS))
