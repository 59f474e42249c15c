"""What INFO costs when thousands of clients send it at once, and beside thousands that only wait."""

from functools import partial

from harness.deployments import Node
from harness.processes import Failure, wait_until

from ..comparisons.zones import in_zones
from ..suite import Bench
from ..table import middle, ratio
from .crowd import Crowd, Report
from .services import Service, describe_incidents, holdfast, single_redis_with_tls

BURST_CLIENTS = 4000
BURST_TIMEOUT_S = 15
WAITING_CLIENTS = 8000
# Clients begin to block at this rate, which is no overload.
BLOCKS_PER_S = 4000
POLL_S = 0.1
# A turn of one client takes this share of --seconds. That is enough for a median.
TURN_SHARE = 0.1


def start_both(bench: Bench) -> list[Service]:
    return [single_redis_with_tls(bench), holdfast(bench)]


def burst(service: Service, crowd: Crowd) -> Report:
    report = crowd.offer(crowd.connections, 1, 0, BURST_TIMEOUT_S)
    crowd.abandon()
    # The next turn must not meet this one's election or reconnecting clients.
    service.proxy.wait_until_ready()
    crowd.connect()
    return report


def measure_burst(bench: Bench) -> None:
    bench, clients = in_zones(bench), bench.scaled(BURST_CLIENTS)
    services = start_both(bench)
    crowds = {service.name: Crowd(bench, service, service.proxy.address, clients, "INFO") for service in services}
    before = {service.name: service.counters() for service in services}
    reports = bench.rounds({service.name: partial(burst, service, crowds[service.name]) for service in services})
    columns = (f"{clients:,} clients send INFO at once", "s until all have it", "incidents")
    for service in services:
        name = service.name
        incidents = service.incidents_since(before[name])
        incidents.update({"failed requests": sum(report.failures for report in reports[name]), "cut clients": crowds[name].cuts})
        bench.report(columns, name, middle(report.seconds for report in reports[name]), describe_incidents(incidents))


def block(node: Node, crowd: Crowd) -> None:
    def are_blocked() -> bool:
        # Meanwhile, clients that were cut connect and block again.
        crowd.wait_for_replies(POLL_S)
        return int(node.info("clients")["blocked_clients"]) == crowd.connections

    seconds = crowd.connections / BLOCKS_PER_S
    crowd.offer(crowd.connections, 1, seconds, seconds)
    wait_until(f"{crowd.connections:,} clients are blocked", are_blocked)


def median_ms(asker: Crowd, seconds: float) -> float:
    report = asker.saturate(1, 1, seconds)
    if not report.successes:
        raise Failure("INFO was not answered")
    return report.p50_ms


def measure_latency(bench: Bench) -> None:
    """All clients connect to the leader itself, because the proxy's hop would hide part of the difference."""
    bench, clients = in_zones(bench), bench.scaled(WAITING_CLIENTS)
    services = start_both(bench)
    peer, ours = (service.name for service in services)
    nodes = {service.name: service.deployment.leader() for service in services}
    askers = {service.name: Crowd(bench, service, nodes[service.name].address, 1, "INFO") for service in services}

    def compare(title: str) -> None:
        before = services[1].counters()
        taken = bench.rounds({name: partial(median_ms, asker, TURN_SHARE * bench.options.seconds)
                              for name, asker in askers.items()})
        bench.report(("median latency of INFO, ms", peer, ours, "ratio", "incidents"), title, middle(taken[peer]),
                     middle(taken[ours]), ratio(taken[ours], taken[peer]), describe_incidents(services[1].incidents_since(before)))

    compare("alone")
    crowds = {service.name: Crowd(bench, service, nodes[service.name].address, clients, "BLPOP queue:{n} 0")
              for service in services}
    compare(f"beside {clients:,} idle connections")
    for name, crowd in crowds.items():
        block(nodes[name], crowd)
    compare(f"beside {clients:,} blocked clients")
