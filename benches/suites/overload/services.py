"""The servers of this suite, each behind its proxy, and the incidents that a load causes there."""

import shlex
from collections import Counter
from dataclasses import dataclass, replace
from typing import NamedTuple

from harness.deployments import SYNCED, Credentials, Deployment, one_server, primary_with_replicas
from harness.processes import wait_until
from harness.production import ClusterFiles, ProductionCluster
from harness.proxy import Proxy

from ..suite import Bench


def describe_incidents(incidents: Counter[str]) -> str:
    """Returns one cell that names each kind of incident that has happened."""
    return "; ".join(f"{kind}: {count:,}" for kind, count in incidents.items() if count) or "none"


class Counters(NamedTuple):
    term: int
    failed_checks: int


@dataclass(frozen=True)
class Service:
    name: str
    deployment: Deployment
    proxy: Proxy
    credentials: Credentials | None = None

    def environment(self) -> list[str]:
        return self.credentials.environment() if self.credentials else []

    def term(self) -> int:
        terms: list[int] = []

        def read() -> list[int]:
            terms.append(self.deployment.term())
            return terms

        # A node that loses its majority closes the connection that asks it.
        wait_until("the leader names its term", read)
        return terms[0]

    def counters(self) -> Counters:
        """Waits until the service is whole again, because an incident can outlast the load that caused it."""
        for node in self.deployment.nodes:
            node.require_running()
        self.proxy.wait_until_ready()
        return Counters(self.term(), self.proxy.failed_checks())

    def incidents_since(self, before: Counters) -> Counter[str]:
        """Redis has neither elections nor health checks here."""
        now = self.counters()
        if not self.proxy.has_checks:
            return Counter()
        return Counter({"elections": now.term - before.term, "failed checks": now.failed_checks - before.failed_checks})


def holdfast(bench: Bench) -> Service:
    cluster = ProductionCluster(bench.site, bench.options.ours, bench.disk, shlex.split(bench.options.ours_args))
    return Service("Holdfast", cluster, Proxy(bench.site, cluster.nodes), cluster.credentials)


def replicated_redis(bench: Bench) -> Service:
    """It has no TLS, as in the suite `zones`: over TLS, Redis syncs after each record that it reads."""
    redis = primary_with_replicas(bench.site, bench.peer())
    return Service(bench.peer_name, redis, Proxy(bench.site, [redis.leader()]))


def single_redis(bench: Bench) -> Service:
    redis = one_server(bench.site, bench.peer(*SYNCED))
    return Service(bench.peer_name, redis, Proxy(bench.site, redis.nodes))


def single_redis_with_tls(bench: Bench) -> Service:
    """It has the same kind of certificate as Holdfast, so that a handshake costs the clients the same."""
    files = ClusterFiles(bench.site, bench.options.ours)
    directives = files.redis_directives(bench.site.network.nodes[0].address)
    redis = one_server(replace(bench.site, credentials=files.credentials), bench.peer(*SYNCED, *directives))
    return Service(f"{bench.peer_name}, TLS", redis, Proxy(bench.site, redis.nodes), files.credentials)
