"""A library's stock worker and its producer, on the recommended cluster behind the packaged HAProxy.

Each job appends its number and the time to a file, so no evidence depends on the server. A producer answers two lines with
`ok`: `add FIRST STOP` adds those jobs, and `restore` queues the jobs again that the library itself knows to be overdue.
"""

from __future__ import annotations

import shlex
import subprocess
import time
from collections.abc import Callable, Sequence
from functools import cache
from typing import NamedTuple

from harness.deployments import Node
from harness.processes import ROOT, Failure, started, wait_until
from harness.production import ProductionCluster
from harness.proxy import Proxy

from .. import libraries
from ..loads import Program
from ..suite import Bench

WORKERS = 20
JOB_S = 0.02
# Each question to a node costs a process and a TLS handshake, which must not slow the workers down.
POLL_INTERVAL_S = 0.25
INSTALLED = libraries.PEERS / "applications"
PYTHON = ("env", f"PYTHONPATH={libraries.PROGRAMS}", f"{INSTALLED}/python/bin/python", "-B")
RUBY = ("env", f"GEM_PATH={INSTALLED}/ruby/usr/share/rubygems-integration/all",
        f"RUBYLIB={INSTALLED}/ruby/usr/lib/ruby/vendor_ruby", "ruby")
RUBY_JOB = str(libraries.PROGRAMS / "sidekiq_backlog.rb")


class Library(NamedTuple):
    name: str
    producer: Sequence[str]
    worker: Sequence[str]
    # Jobs wait in the first key. The library keeps those that it has fetched in the others.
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


class Run(NamedTuple):
    job: int
    end_s: float


@cache
def install() -> None:
    libraries.require("haproxy")
    libraries.install("Sidekiq and Celery", str(ROOT / "scripts/applications"), "prepare", "--queues")
    if not (INSTALLED / "ruby/installed").exists():
        raise Failure(f"Sidekiq cannot be installed; see {INSTALLED}/ruby.log")


class Queue:
    def __init__(self, bench: Bench, library: Library, patterns: Sequence[str]) -> None:
        site = bench.site
        self.library = library
        self.cluster = ProductionCluster(site, bench.options.ours, bench.disk, shlex.split(bench.options.ours_args),
                                         options=["--redeliver-keys", *patterns] if patterns else [])
        self.proxy = Proxy(site, self.cluster.nodes)
        self.added = 0
        self.log = site.directory / "worker.log"
        self.runs_file = site.directory / "runs"
        self.runs_file.touch()
        credentials = self.cluster.credentials
        environment = [*credentials.environment(), f"REDIS_URL=rediss://:{credentials.password}@{self.proxy.address}/0",
                       f"RUNS={self.runs_file}", f"JOB_S={JOB_S}"]
        self.producer = Program(site.stack, site.network.clients, [*environment, *library.producer])
        with self.log.open("w") as log:
            self.worker = site.stack.enter_context(started(
                [*site.network.clients.prefix, *environment, *library.worker], stdout=log, stderr=subprocess.STDOUT))

    def add(self, count: int) -> None:
        self.producer.confirm(f"add {self.added} {self.added + count}")
        self.added += count

    def runs(self) -> list[Run]:
        lines = self.runs_file.read_text().split("\n")[:-1]
        return [Run(int(job), float(end_s)) for job, end_s in map(str.split, lines)]

    def run_count(self) -> int:
        return self.runs_file.read_bytes().count(b"\n")

    def wait_until(self, what: str, holds: Callable[[], object]) -> None:
        def look() -> object:
            time.sleep(POLL_INTERVAL_S)
            return self.worker.poll() is not None or holds()

        wait_until(what, look)
        if self.worker.poll() is not None:
            raise Failure(f"the worker has ended:\n{self.log.read_text()[-2000:]}")

    def wait_until_idle(self) -> Node:
        """Waits until all fetchers wait for a job. Returns the node that has most of them."""
        waiting: dict[Node, int] = {}

        def is_idle() -> bool:
            if self.cluster.nodes[0].ask("EXISTS", self.library.keys[0]) != "0":
                return False
            waiting.update((node, int(node.info("clients")["blocked_clients"])) for node in self.cluster.nodes)
            return sum(waiting.values()) >= self.library.fetchers

        self.wait_until("the worker waits for jobs", is_idle)
        return max(waiting, key=waiting.__getitem__)

    def drain(self) -> None:
        """Waits until neither the server nor the library has a job that could still run."""
        def is_drained() -> bool:
            self.producer.confirm("restore")
            leader = self.cluster.leader()
            return leader.info("stats").get("unconfirmed_jobs", "0") == leader.ask("EXISTS", *self.library.keys) == "0"

        self.wait_until("no job is left", is_drained)
        self.wait_until_idle()
