"""A library's stock workers and their producer, on the recommended cluster or on Redis.

Each job appends its number and the time to a file, so no evidence depends on the server. A producer answers two lines with
`ok`: `add FIRST STOP` adds those jobs, and `restore` queues the jobs again that the library itself knows to be overdue.
"""

import shlex
import subprocess
import time
from collections.abc import Callable, Sequence
from functools import cache
from typing import NamedTuple

from harness.deployments import Node
from harness.processes import ROOT, Failure, started, wait_until
from harness.production import ProductionCluster

from .. import libraries
from ..loads import Program
from ..suite import Bench
from .redis import ReplicatedRedis

WORKERS = 20
JOB_S = 0.02
# Each question to a node costs a process and a TLS handshake, which must not slow the workers down.
POLL_INTERVAL_S = 0.25
INSTALLED = libraries.PEERS / "applications"
PYTHON = ("env", f"PYTHONPATH={libraries.PROGRAMS}", f"{INSTALLED}/python/bin/python", "-B")
# No other test needs huey, so it has an environment of its own.
HUEY_PYTHON = ("env", f"PYTHONPATH={libraries.PROGRAMS}", f"{libraries.PEERS}/huey/bin/python", "-B")
# Each worker of RQ forks for each job, so more of them would only wait for a processor.
RQ_WORKERS = 8
RUBY = ("env", f"GEM_PATH={INSTALLED}/ruby/usr/share/rubygems-integration/all",
        f"RUBYLIB={INSTALLED}/ruby/usr/lib/ruby/vendor_ruby", "ruby")
RUBY_JOB = str(libraries.PROGRAMS / "sidekiq_backlog.rb")


class Library(NamedTuple):
    name: str
    producer: Sequence[str]
    worker: Sequence[str]
    # The last job waits in the first key. The others have further queues, or the jobs that the library has fetched.
    keys: Sequence[str]
    # So many of the worker's connections fetch jobs.
    fetchers: int
    # So many jobs keep it busy for a few seconds.
    backlog: int


SIDEKIQ = Library("Sidekiq", (*RUBY, RUBY_JOB), (*RUBY, f"{INSTALLED}/ruby/usr/bin/sidekiq", "-r", RUBY_JOB, "-c", str(WORKERS)),
                  keys=["queue:default"], fetchers=WORKERS, backlog=1600)
CELERY = Library("Celery", (*PYTHON, "-m", "celery_backlog"),
                 (*PYTHON, "-m", "celery", "-A", "celery_backlog", "worker", f"--concurrency={WORKERS}"),
                 keys=["celery", "unacked"], fetchers=1, backlog=200)
SMALL_CELERY = CELERY._replace(worker=(*CELERY.worker[:-1], "--concurrency=2"))
HUEY = Library("huey", (*HUEY_PYTHON, "-c", "import huey_backlog; huey_backlog.main()"),
               (*HUEY_PYTHON, "-m", "huey.bin.huey_consumer", "huey_backlog.huey", f"--workers={WORKERS}", "--quiet"),
               keys=["huey.redis.backlog"], fetchers=WORKERS, backlog=1000)
RQ = Library("RQ", (*PYTHON, "-m", "rq_backlog"), (*PYTHON, "-m", "rq_backlog", str(RQ_WORKERS)),
             keys=["rq:queue:low", "rq:queue:high"], fetchers=RQ_WORKERS, backlog=100)


class Run(NamedTuple):
    job: int
    end_s: float


@cache
def install() -> None:
    libraries.require("haproxy")
    libraries.require("nft")
    libraries.environment("huey", "huey==3.6.3", "redis==8.2.1")
    libraries.install("Sidekiq, Celery and RQ", str(ROOT / "scripts/applications"), "prepare", "--queues")
    if not (INSTALLED / "ruby/installed").exists():
        raise Failure(f"Sidekiq cannot be installed; see {INSTALLED}/ruby.log")


def start_cluster(bench: Bench, setting: str = "", client_names: Sequence[str] = ()) -> ProductionCluster:
    """`setting` is the value of `redeliver-keys`."""
    return ProductionCluster(bench.site, bench.options.ours, bench.disk, shlex.split(bench.options.ours_args), client_names,
                             options=["--redeliver-keys", setting] if setting else [])


class Queue:
    def __init__(self, cluster: ProductionCluster | ReplicatedRedis, library: Library, producer: str,
                 workers: Sequence[str]) -> None:
        """`producer` and `workers` are the addresses to which these connect."""
        site, credentials = cluster.site, cluster.credentials
        self.library = library
        self.cluster = cluster
        self.added = 0
        self.log = site.directory / "worker.log"
        self.runs_file = site.directory / "runs"
        self.runs_file.touch()

        def environment(address: str) -> list[str]:
            return [*credentials.environment(), f"REDIS_URL=rediss://:{credentials.password}@{address}/0",
                    f"RUNS={self.runs_file}", f"JOB_S={JOB_S}"]

        self.producer = Program(site.stack, site.network.clients, [*environment(producer), *library.producer])
        with self.log.open("w") as log:
            self.workers = [site.stack.enter_context(started(
                [*site.network.clients.prefix, *environment(address), *library.worker], stdout=log, stderr=subprocess.STDOUT))
                for address in workers]

    def add(self, count: int) -> None:
        self.producer.confirm(f"add {self.added} {self.added + count}")
        self.added += count

    def runs(self) -> list[Run]:
        lines = self.runs_file.read_text().split("\n")[:-1]
        return [Run(int(job), float(end_s)) for job, end_s in map(str.split, lines)]

    def run_count(self) -> int:
        return self.runs_file.read_bytes().count(b"\n")

    def has_worker_ended(self) -> bool:
        return any(worker.poll() is not None for worker in self.workers)

    def wait_until(self, what: str, holds: Callable[[], object]) -> None:
        def look() -> object:
            time.sleep(POLL_INTERVAL_S)
            return self.has_worker_ended() or holds()

        wait_until(what, look)
        if self.has_worker_ended():
            raise Failure(f"a worker has ended:\n{self.log.read_text()[-2000:]}")

    def wait_until_idle(self) -> Node:
        """Waits until all fetchers wait for a job. Returns the node that has most of them."""
        waiting: dict[Node, int] = {}

        def is_idle() -> bool:
            nodes = [node for node in self.cluster.nodes if node.is_running()]
            if nodes[0].ask("EXISTS", self.library.keys[0]) != "0":
                return False
            waiting.update((node, int(node.info("clients")["blocked_clients"])) for node in nodes)
            return sum(waiting.values()) >= self.library.fetchers * len(self.workers)

        self.wait_until("the workers wait for jobs", is_idle)
        return max(waiting, key=waiting.__getitem__)

    def drain(self) -> None:
        """Waits until neither the server nor the library has a job that could still run."""
        def is_drained() -> bool:
            self.producer.confirm("restore")
            leader = self.cluster.leader()
            return leader.info("stats").get("unconfirmed_jobs", "0") == leader.ask("EXISTS", *self.library.keys) == "0"

        self.wait_until("no job is left", is_drained)
        self.wait_until_idle()
