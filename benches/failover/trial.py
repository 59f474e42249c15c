"""Runs the clients and the faults on one system, and leaves the record and the logs in a directory.

It is a process of its own, in the namespaces of `tools.isolation`. Its argument is a `Trial` as JSON.
"""

import json
import shutil
import subprocess
import sys
import time
from contextlib import ExitStack
from dataclasses import asdict, dataclass
from pathlib import Path

from harness.deployments import Node, Site
from harness.network import delayed
from harness.processes import TIMEOUT_S, Failure, output, started, unwind_on_signals, wait_until

from . import faults, schedule
from .record import CLIENTS_FILE, FAULTS_FILE
from .schedule import Fault
from .systems import SERVICE, Holdfast, RedisWithSentinel, System

NAMES = {"redis": "Redis", "holdfast": "Holdfast"}
ACTIONS = {"kill": "killing", "pause": "pausing", "cut": "cutting off"}
# Each way, as between the zones of one region.
LINK_DELAY_MS = 1
# Each look starts several processes, which must not disturb the servers.
HEALTH_INTERVAL_S = 0.5


@dataclass(frozen=True)
class Trial:
    system: str
    server: str
    clients: list[str]
    seed: int
    rounds: int
    down_after_ms: int
    redeliver_keys: str
    # For the servers' data, and for what is kept.
    scratch: str
    results: str


class Progress:
    """The clock of a trial, and its messages."""

    def __init__(self, trial: Trial) -> None:
        self.name, self.length_s = NAMES[trial.system], schedule.length_s(trial.rounds)
        # Node.js reads the same clock.
        self.origin_ns = time.monotonic_ns()

    def now_s(self) -> float:
        return (time.monotonic_ns() - self.origin_ns) / 1e9

    def sleep_until(self, time_s: float) -> None:
        time.sleep(max(0, time_s - self.now_s()))

    def say(self, text: str) -> None:
        sys.stderr.write(f"{self.now_s():4.0f} of {self.length_s} s  {self.name:9} {text}\n")


def await_primary(system: System) -> Node:
    found: list[Node] = []

    def look() -> list[Node]:
        time.sleep(HEALTH_INTERVAL_S)
        found.extend(filter(None, [system.healthy_primary()]))
        return found

    wait_until("all nodes follow one primary", look)
    return found[0]


def inject(site: Site, system: System, planned: Fault, progress: Progress) -> Fault:
    """Runs a fault and waits for the recovery. Returns the fault with the times that it really had."""
    progress.sleep_until(planned.begin_s - HEALTH_INTERVAL_S)
    primary, duration_s = await_primary(system), planned.end_s - planned.begin_s
    progress.say(f"{ACTIONS[planned.kind]} the primary, node {system.nodes.index(primary) + 1}, for {duration_s:.1f} s")
    begin_s = progress.now_s()
    with faults.BY_KIND[planned.kind](site, system, primary):
        time.sleep(duration_s)
    end_s = progress.now_s()
    progress.say(f"all nodes follow node {system.nodes.index(await_primary(system)) + 1}")
    return Fault(planned.kind, begin_s, end_s)


def keep_logs(scratch: Path, logs: Path) -> None:
    for log in scratch.glob("*/log"):
        shutil.copy(log, logs / f"{log.parent.name}.log")


def run(trial: Trial, stack: ExitStack) -> None:
    scratch, results = Path(trial.scratch), Path(trial.results)
    logs = results / "logs"
    shutil.rmtree(logs, ignore_errors=True)
    logs.mkdir()
    stack.callback(keep_logs, scratch, logs)
    # `ip netns` keeps its names below /run, where only the real root may write. No other process sees this mount.
    output(["mount", "-t", "tmpfs", "tmpfs", "/run/netns" if Path("/run/netns").is_dir() else "/run"])
    # The harness looks for free ports on loopback.
    output(["ip", "link", "set", "lo", "up"])
    site = Site(stack, scratch, delayed(stack, scratch, LINK_DELAY_MS))
    system: System = (Holdfast(site, trial.server, trial.redeliver_keys) if trial.system == "holdfast"
                      else RedisWithSentinel(site, trial.server, trial.down_after_ms))
    await_primary(system)

    sentinels = [node.address for node in system.sentinels]
    clients = stack.enter_context(started(
        [*site.network.clients.prefix, *trial.clients, str(results / CLIENTS_FILE), SERVICE, *sentinels],
        stdin=subprocess.PIPE, stdout=subprocess.PIPE,
        # ioredis reports each failed attempt to reach a Sentinel.
        stderr=stack.enter_context((logs / "clients.log").open("w"))))
    assert clients.stdin and clients.stdout
    if clients.stdout.readline().strip() != "ready":
        raise Failure("the clients did not start")
    progress = Progress(trial)
    print(progress.origin_ns, file=clients.stdin, flush=True)
    progress.say("the clients are at work")

    happened = []
    for planned in schedule.plan(trial.seed, trial.rounds):
        happened.append(inject(site, system, planned, progress))
        if clients.poll() is not None:
            raise Failure("the clients have ended early")
    progress.sleep_until(progress.length_s)
    progress.say("finishing the jobs, and reading what is left")
    clients.stdin.close()
    try:
        if clients.wait(TIMEOUT_S) != 0:
            raise Failure("the clients have failed")
    except subprocess.TimeoutExpired:
        raise Failure(f"the clients could not read the final state within {TIMEOUT_S} s") from None
    (results / FAULTS_FILE).write_text(json.dumps([asdict(fault) for fault in happened]))


def main() -> None:
    trial = Trial(**json.loads(sys.argv[1]))
    unwind_on_signals()
    try:
        with ExitStack() as stack:
            run(trial, stack)
    except Failure as failure:
        sys.exit(f"demo failover: {NAMES[trial.system]}: {failure}")


if __name__ == "__main__":
    main()
