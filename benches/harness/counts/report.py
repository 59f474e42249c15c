"""Chooses the rows of scripts/bench --round-trips, and prints their tables."""

from __future__ import annotations

import json
import shlex
import sys
import tempfile
from argparse import Namespace
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import replace
from pathlib import Path

from ..deployments import Site, has_lease_reads
from ..network import Network, delayed
from ..processes import Failure, unwind_on_signals
from ..rounds import check_options
from ..table import grid
from . import hand_offs, idle_waiters, round_trips
from .latencies import CASES

IDLE_WAITERS = "IDLE_WAITERS"
HAND_OFFS = "HAND_OFFS"
ROWS = {**{case.name: case.title for case in CASES},
        IDLE_WAITERS: "the processor time of one XADD beside idle consumers",
        HAND_OFFS: "the context switches and system calls of a lone SET"}

# The lines of each table, by its columns.
Tables = dict[Sequence[str], list[list[str]]]


def measure(args: Namespace, wanted: Callable[[str], bool], tables: Tables) -> None:
    def collect(columns: Sequence[str], lines: Iterator[list[str]]) -> None:
        for line in lines:
            print(f"  {' | '.join(line)}", flush=True)
            tables.setdefault(columns, []).append(line)

    if not any(map(wanted, ROWS)):
        raise Failure(f"--only {args.only} matches no row; see --round-trips --list")
    check_options(args)
    command, cases = [args.ours, *shlex.split(args.ours_args)], [case for case in CASES if wanted(case.name)]
    if any(case.needs_lease for case in cases) and not has_lease_reads(args.ours):
        cases = [case for case in cases if not case.needs_lease]
    with ExitStack() as stack:
        scratch = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-bench-", dir=args.data)))
        loopback = Site(stack, scratch, Network())
        if cases:
            distant = replace(loopback, network=delayed(stack, scratch, round_trips.LINK_DELAY_MS))
            collect(round_trips.COLUMNS, round_trips.lines(cases, distant, command, args.seconds))
        if wanted(IDLE_WAITERS):
            collect(idle_waiters.COLUMNS, idle_waiters.lines(loopback, command, [args.against], args.seconds))
        if wanted(HAND_OFFS):
            collect(hand_offs.COLUMNS, hand_offs.lines(loopback, command, args.seconds))


def show_rows() -> None:
    for name, title in ROWS.items():
        print(f"{name:18}{title}")


def run(args: Namespace, wanted: Callable[[str], bool], about: str) -> None:
    """Prints the tables. After a failure or an interruption they have the lines that were finished."""
    unwind_on_signals()
    tables: Tables = {}
    try:
        measure(args, wanted, tables)
    except Failure as failure:
        sys.exit(f"bench: {failure}")
    finally:
        if tables:
            print(f"\n{about}", *(grid(columns, lines) for columns, lines in tables.items()), sep="\n\n", flush=True)
            if args.json:
                found = [[dict(zip(columns, line)) for line in lines] for columns, lines in tables.items()]
                Path(args.json).write_text(json.dumps(found, indent=1))
