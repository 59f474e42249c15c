"""Runs BullMQ, BRPOP workers, a SET NX lock and a counter on Redis with Sentinel and on three Holdfast nodes, while their
primaries are killed, paused and cut off. Prints what each has lost and how long it paused, and draws both timelines.

Takes under four minutes once Holdfast is built. Needs Linux, Node.js, a C compiler and iproute2. Installs Redis
(with micromamba), the clients and matplotlib for this user. docs/concepts/benchmarks.md has the method.

Exits with 1 if Holdfast has lost a write or a job or had two holders, and with 2 if there is no result.
"""

import argparse
import json
import os
import shutil
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Sequence
from contextlib import ExitStack, redirect_stdout, suppress
from dataclasses import asdict
from pathlib import Path

from harness.processes import ROOT, Failure, output, started, unwind_on_signals
from suites import peers

from . import history, judge, record, report, schedule, tools
from .trial import NAMES, Trial

# How long an interrupted trial may take to stop its servers, before its namespace is killed.
CLEAN_UP_TIMEOUT_S = 10
POLL_INTERVAL_S = 0.2


def positive(text: str) -> int:
    if not text.isdecimal() or int(text) == 0:
        raise argparse.ArgumentTypeError("give a whole number above 0")
    return int(text)


def parse_options() -> argparse.Namespace:
    parser = argparse.ArgumentParser(
        prog="scripts/demo failover", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    add = parser.add_argument
    add("--seed", type=int, default=1, metavar="N", help="decides the order, times and lengths of the faults (1)")
    add("--rounds", type=positive, default=2, metavar="N",
        help=f"each has one fault of each kind, and takes {len(schedule.KINDS) * schedule.PERIOD_S} s (2)")
    add("--only", choices=NAMES, help="run one system")
    add("--redeliver-keys", default="", metavar="PATTERN",
        help="Holdfast's setting. With none it can lose jobs of the BRPOP workers")
    add("--down-after-ms", type=positive, default=1000, metavar="N", help="Sentinel's down-after-milliseconds (1000)")
    add("--redis", metavar="PROGRAM", help="another redis-server than that of conda-forge")
    add("--server-bin", metavar="PATH", default=os.environ.get("HOLDFAST_SERVER_BIN"),
        help="holdfast-server (HOLDFAST_SERVER_BIN, or this checkout in the profile quick)")
    add("--output", type=Path, metavar="DIR", default=ROOT / "target/failover",
        help="for histories, logs and, during the run, the servers' data (target/failover)")
    add("--picture", type=Path, metavar="FILE", help="an .svg or .png file (DIR/failover.svg)")
    options = parser.parse_args()
    if options.picture and (options.picture.suffix not in (".svg", ".png") or not options.picture.parent.is_dir()):
        parser.error("--picture needs an .svg or .png file in a directory that exists")
    options.output = options.output.absolute()
    options.picture = options.picture or options.output / "failover.svg"
    return options


def stop(process: subprocess.Popen[str]) -> None:
    if process.poll() is None:
        os.killpg(process.pid, signal.SIGTERM)
        with suppress(subprocess.TimeoutExpired):
            process.wait(CLEAN_UP_TIMEOUT_S)


def run_side_by_side(trials: Sequence[Trial], isolation: Sequence[str]) -> None:
    """Runs the trials at the same time, so that whatever else the machine does affects both."""
    with ExitStack() as stack:
        running = []
        for trial in trials:
            command = [*isolation, sys.executable, "-B", "-m", "failover.trial", json.dumps(asdict(trial))]
            process = stack.enter_context(started(command))
            stack.callback(stop, process)
            running.append((trial, process))
        while any(process.returncode is None for _, process in running):
            time.sleep(POLL_INTERVAL_S)
            for trial, process in running:
                if process.poll():
                    raise Failure(f"{NAMES[trial.system]} has no result; see {trial.results}/logs")


def run(options: argparse.Namespace) -> int:
    systems = [options.only] if options.only else list(NAMES)
    # Standard output is for the table.
    with redirect_stdout(sys.stderr):
        tools.require_programs()
        isolation = tools.isolation()
        servers, titles = {}, dict(NAMES)
        # The harness talks to both systems with redis-cli.
        if "redis" in systems or not shutil.which("redis-cli"):
            servers["redis"] = tools.redis(options.redis)
            titles["redis"] = f"{peers.release(servers['redis'])} with Sentinel"
        clients, plotter = tools.clients(), tools.plotter()
        if "holdfast" in systems:
            servers["holdfast"] = tools.holdfast(options.server_bin)

    results = {system: options.output / system for system in systems}
    for directory in results.values():
        directory.mkdir(parents=True, exist_ok=True)
    print(f"seed {options.seed}: starting {' and '.join(titles[system] for system in systems)}", file=sys.stderr)
    # Not in TMPDIR, which may be in memory: syncs must reach a disk.
    with tempfile.TemporaryDirectory(prefix="data-", dir=options.output) as scratch:
        run_side_by_side([
            Trial(system=system, server=servers[system], clients=clients, seed=options.seed, rounds=options.rounds,
                  down_after_ms=options.down_after_ms, redeliver_keys=options.redeliver_keys,
                  scratch=tempfile.mkdtemp(dir=scratch), results=str(directory))
            for system, directory in results.items()], isolation)

    records = {system: record.load(directory) for system, directory in results.items()}
    for system, seen in records.items():
        history.export(seen, results[system] / "history.jsonl")
    print(f"\n{report.markdown({titles[system]: seen for system, seen in records.items()})}\n", flush=True)
    panels = [word for system in systems for word in (titles[system], str(results[system]))]
    output([*plotter, str(options.picture), *panels])
    print(f"picture: {options.picture}\nhistories and logs: {options.output}", file=sys.stderr)
    return int("holdfast" in records and not judge.is_safe(records["holdfast"]))


def main() -> int:
    options = parse_options()
    unwind_on_signals()
    try:
        return run(options)
    except (Failure, OSError) as failure:
        print(f"demo failover: {failure}", file=sys.stderr)
        return 2


if __name__ == "__main__":
    sys.exit(main())
