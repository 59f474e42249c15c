"""Counts the jobs that busy workers lose and repeat when their node fails, and measures what `redeliver-keys` costs them."""

import itertools
import random
import signal
import threading
import time
from collections import Counter
from collections.abc import Callable, Iterable
from functools import partial
from statistics import geometric_mean, stdev
from typing import NamedTuple

from harness.deployments import Node
from harness.processes import Failure, wait_until
from harness.production import ProductionCluster
from harness.proxy import Proxy

from ..comparisons.zones import in_zones
from ..suite import Bench, Row, Suite
from ..table import middle, ratios
from . import events, service
from .queues import CELERY, HUEY, JOB_S, RQ, SIDEKIQ, SMALL_CELERY, WORKERS, Library, Queue, install, start_cluster
from .redis import ReplicatedRedis

COLUMNS = ("", "server", "event", "times", "jobs", "lost", "ran again")
COVERED = "Holdfast"
UNCOVERED = "Holdfast with `redeliver-keys none`"
# The values of `redeliver-keys`.
DEFAULT = ""
OFF = "none"
# Turns are short, so that both turns of a pair meet the same speed of the machine.
TURN_JOBS = 400
PAIRS_PER_ROUND = 8
# A worker may be held up for this long after its reply, and lose nothing.
HELD_UP_S = 0.5
# With a task this often, workers are mostly idle.
TRICKLE_S = 0.2
# Celery gives up a connection sooner, and the readiness probe takes a pod out of a Service later.
LONG_HANG_S = 12
# Kubernetes takes this long to notice a dead machine.
NOT_READY_S = 50


class Scenario(NamedTuple):
    title: str
    event: Callable[[ProductionCluster, Node], None]
    per_round: int = 1
    is_at_leader: bool = True
    is_fault: bool = True
    # Otherwise the workers are busy.
    is_held_up: bool = False


SCENARIOS = {
    "KILL": Scenario("the leader is killed", events.kill, per_round=2),
    "HANG_KILL": Scenario("the leader hangs, and dies", events.hang_and_die),
    "FORMER": Scenario("a former leader is killed", events.kill, is_at_leader=False),
    "HANG": Scenario("the leader hangs, and returns", events.hang),
    "CUT": Scenario("the leader is cut off, and returns", events.cut),
    "RESTART": Scenario("a rolling restart", events.restart_all, is_fault=False),
    "TRANSFER": Scenario("a transfer of leadership", events.transfer, is_fault=False),
    "HELD_KILL": Scenario("the worker is held up, and the leader hangs and dies", events.hang_and_die, is_held_up=True),
    "HELD_RESTART": Scenario("the worker is held up in a rolling restart", events.restart_all, is_fault=False, is_held_up=True),
}


def make_busy(queue: Queue) -> None:
    """Returns in the middle of a backlog."""
    before = queue.run_count()
    queue.add(queue.library.backlog)
    queue.wait_until("the workers are busy", lambda: queue.run_count() > before + WORKERS)
    time.sleep(random.uniform(0, 2 * JOB_S))
    if queue.run_count() > before + queue.library.backlog - WORKERS:
        raise Failure("the backlog was gone before the event")


def hold_up(queue: Queue) -> None:
    """Stops the worker, and sends it a job. Returns shortly before the worker goes on."""
    (worker,) = queue.workers

    def has_taken_job() -> bool:
        """It has not if its BRPOP has timed out first."""
        worker.send_signal(signal.SIGCONT)
        queue.wait_until_idle()
        worker.send_signal(signal.SIGSTOP)
        queue.add(1)
        return queue.cluster.nodes[0].ask("EXISTS", queue.library.keys[0]) == "0"

    wait_until("the stopped worker has a job", has_taken_job)
    threading.Timer(HELD_UP_S, worker.send_signal, [signal.SIGCONT]).start()
    time.sleep(0.8 * HELD_UP_S)


def count(library: Library, scenario: Scenario, setting: str, bench: Bench) -> None:
    """Lets each event hit the node with most workers."""
    cluster = start_cluster(in_zones(bench), setting)
    proxy = Proxy(cluster.site, cluster.nodes)
    # Through the proxy, a worker that wakes up would mostly reach another node in time, and hide a loss.
    queue = Queue(cluster, library, proxy.address, [cluster.nodes[0].address if scenario.is_held_up else proxy.address])
    times = bench.options.rounds * scenario.per_round
    for _ in range(times):
        node = queue.wait_until_idle()
        events.make_leader(cluster, node)
        if not scenario.is_at_leader:
            events.make_leader(cluster, cluster.follower())
        (hold_up if scenario.is_held_up else make_busy)(queue)
        scenario.event(cluster, node)
        cluster.wait_until_caught_up()
        proxy.wait_until_ready()
    lost, repeated = report(bench, queue, UNCOVERED if setting == OFF else COVERED, scenario.title, times)
    if lost and setting != OFF:
        raise Failure(f"these jobs never ran: {lost}")
    if repeated and not scenario.is_fault:
        raise Failure(f"these jobs ran again without a fault: {repeated}")


def count_on_redis(library: Library, bench: Bench) -> None:
    """The counterpart of the scenario KILL."""
    redis = ReplicatedRedis(in_zones(bench))
    queue = Queue(redis, library, redis.proxy.address, [redis.proxy.address])
    times = bench.options.rounds * SCENARIOS["KILL"].per_round
    for _ in range(times):
        queue.wait_until_idle()
        make_busy(queue)
        redis.fail_over()
    report(bench, queue, bench.peer_name, bench.row.title, times)


def report(bench: Bench, queue: Queue, server: str, title: str, times: int) -> tuple[list[int], list[int]]:
    """Returns the lost jobs and the repeated ones, once no more can run."""
    queue.wait_until_idle()
    queue.drain()
    runs = Counter(run.job for run in queue.runs())
    lost = [job for job in range(queue.added) if not runs[job]]
    repeated = [job for job in runs if runs[job] > 1]
    bench.report(COLUMNS, queue.library.name, server, title, str(times), f"{queue.added:,}", f"{len(lost):,}", f"{len(repeated):,}")
    return lost, repeated


def trickle(queue: Queue, seconds: float) -> None:
    until = time.monotonic() + seconds
    while time.monotonic() < until:
        queue.add(1)
        time.sleep(TRICKLE_S)


def hang_behind_service(queue: Queue, node: Node, _endpoints: service.Endpoints) -> None:
    node.process.send_signal(signal.SIGSTOP)
    trickle(queue, LONG_HANG_S)
    node.process.send_signal(signal.SIGCONT)


def die_behind_service(queue: Queue, node: Node, endpoints: service.Endpoints) -> None:
    with events.without_power(node):
        died_at = time.monotonic()
        trickle(queue, events.ABSENCE_S)
        time.sleep(died_at + NOT_READY_S - time.monotonic())
        living = [other for other in queue.cluster.nodes if other is not node]
        service.route({service.PRODUCER: living, **endpoints(living)})
        queue.wait_until_idle()
        print(f"  all workers are back {time.monotonic() - died_at:.0f} s after the death", flush=True)


def kill_behind_service(queue: Queue, node: Node, _endpoints: service.Endpoints) -> None:
    assert isinstance(queue.cluster, ProductionCluster)
    make_busy(queue)
    events.kill(queue.cluster, node)


def count_behind_service(endpoints: service.Endpoints, event: Callable[[Queue, Node, service.Endpoints], None],
                         per_round: int, bench: Bench) -> None:
    """Lets the event hit each node in turn, while tasks come in through another one."""
    cluster = start_cluster(in_zones(bench), DEFAULT, [service.PRODUCER, *service.WORKERS])
    service.route({service.PRODUCER: cluster.nodes, **endpoints(cluster.nodes)})
    queue = Queue(cluster, SMALL_CELERY, service.address(service.PRODUCER), [service.address(it) for it in service.WORKERS])
    times = bench.options.rounds * per_round
    for node in itertools.islice(itertools.cycle(cluster.nodes), times):
        queue.wait_until_idle()
        others = [other for other in cluster.nodes if other is not node]
        service.route({service.PRODUCER: others, **endpoints(cluster.nodes)})
        event(queue, node, endpoints)
        cluster.wait_until_caught_up()
    lost, _ = report(bench, queue, COVERED, bench.row.title, times)
    if lost:
        raise Failure(f"these jobs never ran: {lost}")


def turn_ms(queue: Queue, leader: Node, setting: str) -> float:
    """Returns the time from the end of a backlog's first job to the end of its last."""
    leader.ask("CONFIG", "SET", "redeliver-keys", setting)
    wait_until("the setting is in force", lambda: leader.info("stats")["redelivery"] == ("off" if setting == OFF else "on"))
    queue.add(TURN_JOBS)
    queue.wait_until("all jobs have run", lambda: queue.run_count() >= queue.added)
    ends_s = [run.end_s for run in queue.runs()[-TURN_JOBS:]]
    return 1000 * (max(ends_s) - min(ends_s))


def compare_times(bench: Bench) -> None:
    cluster = start_cluster(in_zones(bench))
    proxy = Proxy(cluster.site, cluster.nodes)
    queue = Queue(cluster, SIDEKIQ, proxy.address, [proxy.address])
    leader = queue.wait_until_idle()
    events.make_leader(cluster, leader)
    # The first turn only warms up.
    turn_ms(queue, leader, DEFAULT)
    without: list[float] = []
    covered: list[float] = []
    sides = [(OFF, without), (DEFAULT, covered)]
    with cluster.without_elections():
        for _ in range(bench.options.rounds * PAIRS_PER_ROUND):
            for setting, times_ms in sides:
                times_ms.append(turn_ms(queue, leader, setting))
            sides.reverse()
    pairs = ratios(covered, without)
    bench.report(("", "pairs of turns", "off", "on", "mean ratio ± standard error"), bench.row.title, str(len(pairs)),
                 middle(without), middle(covered), f"{geometric_mean(pairs):.3f} ± {stdev(pairs) / len(pairs) ** 0.5:.3f}")


def rows(library: Library, names: Iterable[str]) -> list[Row]:
    cases = [*((name, SCENARIOS[name], DEFAULT) for name in names), ("WITHOUT", SCENARIOS["KILL"], OFF)]
    return [Row(f"{library.name.upper()}_{name}", scenario.title + (", without redelivery" if setting == OFF else ""),
                partial(count, library, scenario, setting), [install]) for name, scenario, setting in cases]


def redis_row(library: Library) -> Row:
    return Row(f"{library.name.upper()}_REDIS", "the primary is killed", partial(count_on_redis, library), [install])


def service_rows(name: str, title: str, endpoints: service.Endpoints) -> list[Row]:
    return [Row(f"CELERY_{name}_HANG", f"a node hangs behind {title}",
                partial(count_behind_service, endpoints, hang_behind_service, 3), [install]),
            Row(f"CELERY_{name}_KILL", f"a node is killed behind {title}",
                partial(count_behind_service, endpoints, kill_behind_service, 3), [install]),
            Row(f"CELERY_{name}_DEATH", f"a machine dies behind {title}",
                partial(count_behind_service, endpoints, die_behind_service, 1), [install])]


SUITE = Suite("jobs", "the jobs that Sidekiq, Celery, huey and RQ lose and repeat when nodes fail; needs root", [
    *rows(SIDEKIQ, [name for name, scenario in SCENARIOS.items() if not scenario.is_held_up]),
    redis_row(SIDEKIQ),
    *rows(CELERY, SCENARIOS),
    # On Redis, the usual backlog can be gone before the test has seen the workers busy.
    redis_row(CELERY._replace(backlog=3 * CELERY.backlog)),
    *service_rows("SPREAD", "the usual Service", service.spread),
    *service_rows("STICKY", "the sticky Service", service.sticky),
    *rows(HUEY, ["KILL", "RESTART"]),
    *rows(RQ, ["KILL", "RESTART"]),
    Row("TIME", f"{TURN_JOBS} jobs of Sidekiq, ms", compare_times, [install]),
], is_timed=False, has_peer=True, needs_disk=True)
