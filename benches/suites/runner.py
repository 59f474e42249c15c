"""Runs what the command line asks for, and prints or writes the tables. A failure stops only its own row."""

import json
import resource
import shutil
import sys
import time
import traceback
from argparse import Namespace
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from harness.deployments import Site
from harness.network import Network
from harness.processes import Failure, unwind_on_signals

from . import machine, peers
from .build import UNKNOWN, Build, find_build
from .options import parse
from .page import Page, caption
from .plan import Run, plan, refuse_to_mix
from .suite import Bench, Results
from .table import markdown


def prepare(run: Run) -> list[str]:
    """Installs and builds what the rows need. Returns those for which that fails."""
    if not shutil.which("redis-benchmark"):
        raise Failure("redis-benchmark is missing (Debian: apt-get install redis-tools)")
    if run.suite.has_peer:
        peers.program(run.options.against)
    if run.suite.has_peers:
        for peer in run.options.peers.split():
            peers.program(peer)
    unprepared = []
    for row in run.rows:
        try:
            for need in (*row.needs, *(run.suite.illustration_needs if run.block else ())):
                need()
        except Failure as failure:
            print(f"{row.name} cannot run: {failure}", file=sys.stderr)
            unprepared.append(row.name)
    return unprepared


def check_data(run: Run) -> None:
    if not Path(data := run.options.data).is_dir():
        raise Failure(f"{data} is no directory")
    if (run.suite.needs_disk or run.block) and machine.file_system(data).startswith(("tmpfs", "ramfs")):
        raise Failure(f"{data} is not on a disk, so nothing would be synced; give --data DIRECTORY")


def measure(run: Run, results: Results, began: float) -> None:
    ticks = machine.ticks()
    for nth, row in enumerate(run.rows, 1):
        if row.name in results.failed:
            continue
        print(f"{row.name}: row {nth} of {len(run.rows)}, after {time.monotonic() - began:.0f} s", flush=True)
        try:
            site = Site(ExitStack(), Path(run.options.data), Network())
            with Bench(row.adapt(run.options), results, row, site).apart() as bench:
                row.measure(bench)
        except Exception as error:
            # A mistake in one suite must not cost the minutes that the others take.
            print(f"  FAILED: {error if isinstance(error, Failure) else traceback.format_exc()}", flush=True)
            results.failed.append(row.name)
    if run.suite.conclude:
        run.suite.conclude(results)
    if results.turns.repeated:
        print(f"the host disturbed {results.turns.repeated} of {results.turns.taken} turns, which were repeated", flush=True)
    results.disturbance = results.turns.disturbance() if results.turns.taken else machine.disturbance(ticks)


def describe(run: Run, results: Results, build: Build) -> str:
    rounds = max((each["round"] for each in results.rounds), default=1)
    length = f" of {run.options.seconds:g} s" if run.suite.is_timed else ""
    turns = f"{rounds} rounds{length}" if rounds > 1 else "one run"
    beside = "".join(f"{release}; " for release in sorted(results.releases))
    return caption(run.command, turns, build, f"{beside}{machine.describe(run.options.data)}{results.disturbance}")


def write(page: Page, run: Run, results: Results, build: Build) -> None:
    assert run.block
    picture = [run.suite.illustrate(results, page.path.parent)] if run.suite.illustrate else []
    page.write(run.block, "\n\n".join([*picture, markdown(results.tables), describe(run, results, build)]))


def execute(given: Namespace, runs: Sequence[Run], page: Page) -> list[str]:
    """Returns what has gone wrong."""
    for run in runs:
        check_data(run)
    if given.prepare:
        return [f"{name} cannot run" for run in runs for name in prepare(run)]
    build = find_build(given.ours, given.profile)
    if given.write and build.profile == UNKNOWN:
        raise Failure(f"the page names the profile of each table: give that of {build.program} with --profile")
    if given.write and not given.mix:
        refuse_to_mix(page, runs, build.commit)
    prepared = [(run, Results(failed=prepare(run))) for run in runs]
    began, faults, dump = time.monotonic(), [], []
    for nth, (run, results) in enumerate(prepared, 1):
        print(f"\n== scripts/bench {run.command}" + (f" ({nth} of {len(runs)})" if len(runs) > 1 else ""), flush=True)
        run.options.ours = build.program
        try:
            measure(run, results, began)
        finally:
            # After an interruption these have the lines that were finished.
            for part in markdown(results.tables), markdown(results.details), describe(run, results, build):
                if part:
                    print(f"\n{part}", flush=True)
            tables = [[dict(zip(columns, line, strict=False)) for line in lines]
                      for columns, lines in (*results.tables.items(), *results.details.items())]
            dump.append({"command": run.command, "profile": build.profile, "commit": build.commit, "tables": tables,
                         "rounds": results.rounds, "series": results.series})
            if given.json:
                Path(given.json).write_text(json.dumps(dump, indent=1))
        if results.failed:
            faults.append(f"no result for {', '.join(results.failed)}; "
                          f"repeat with scripts/bench {run.command}{' --write' * given.write}{' --mix' * given.mix}")
        elif given.write and results.disturbance:
            faults.append(f"`{run.command}` is not written{results.disturbance}. Repeat it when the machine is quiet")
        elif given.write:
            if not given.mix:
                page.clear_other_commits(build.commit)
            write(page, run, results, build)
    print(f"\ntook {time.monotonic() - began:.0f} s")
    return faults


def main(arguments: Sequence[str]) -> None:
    given, page = parse(arguments), Page()
    unwind_on_signals()
    # Some rows open thousands of connections, and servers inherit the limit.
    _, files_max = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (files_max, files_max))
    try:
        runs = plan(given, arguments, page)
        if given.list:
            for run in runs:
                print(*(f"{run.suite.name + ' ' if run.block else ''}{row.name:26} {row.title}" for row in run.rows), sep="\n")
        elif faults := execute(given, runs, page):
            sys.exit("\n".join(f"bench: {fault}" for fault in faults))
    except Failure as failure:
        sys.exit(f"bench: {failure}")
