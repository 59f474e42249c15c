"""The command line of scripts/bench, with the older spellings of the suites."""

from __future__ import annotations

import argparse
import os
import sys
import tempfile
from collections.abc import Sequence

from .build import PROFILES, TUNED
from .catalog import SUCCESSORS, SUITES
from .comparisons import locks
from .costs import groups
from .peers import REDIS

ALL = "all"
# Flags that choose a suite, with the rows that they mean unless --only is given.
SUITE_FLAGS = {
    **{name: (name, "*") for name in (*SUCCESSORS, "zones", "round-trips", "soak", "stalls", "fragmentation")},
    "groups": ("groups", ",".join(row.name for row in groups.OPERATIONS)),
    "group-costs": ("groups", ",".join(row.name for row in groups.APPLICATIONS)),
}
QUICK = {"rounds": 1, "seconds": 0.5, "scale": 0.02}
MEASURED = ("rounds", "seconds", "scale", "ours_args", "against")
DELAY_MS_MAX = 1000


def make_parser() -> argparse.ArgumentParser:
    suites = "\n".join(f"  {name:15}{suite.summary}" for name, suite in SUITES.items())
    parser = argparse.ArgumentParser(
        prog="scripts/bench", usage="%(prog)s SUITE [options]", formatter_class=argparse.RawDescriptionHelpFormatter,
        description=f"Measures Holdfast. docs/benchmarks.md has the methods.\n\nsuites:\n"
                    f"  {ALL:15}every table that the manual shows\n{suites}",
        epilog="Without a suite it runs `server`. Exits with 1 if a row fails.")
    add = parser.add_argument
    add("words", nargs="*", help=argparse.SUPPRESS)
    add("--list", action="store_true", help="name the rows")
    add("--only", metavar="GLOBS", help="the rows to measure, separated by commas")
    add("--rounds", type=int)
    add("--seconds", type=float, help="the length of a turn")
    add("--scale", type=float, help="a factor for the numbers of keys and clients, and for the rates of soak")
    add("--quick", action="store_true", help="one short round on little data: a trial, not a result")
    add("--prepare", action="store_true", help="only install the peers and build the clients")
    add("--write", action="store_true", help="measure the suite's tables in the manual, and write them there")
    add("--mix", action="store_true", help="with --write: allow tables of different commits on the page")
    add("--json", metavar="FILE", help="also write the tables and the figures of each round to this file")
    add("--data", metavar="DIRECTORY", default=tempfile.gettempdir(), help="where the servers keep their files")
    add("--ours", metavar="SERVER", default=os.environ.get("HOLDFAST_SERVER_BIN") or PROFILES[0],
        help="a program, a profile to build, or `tuned`; default: HOLDFAST_SERVER_BIN, or else release")
    add("--profile", choices=(*PROFILES, TUNED), help="the profile of a server that was copied out of cargo's directory")
    add("--ours-args", metavar="DIRECTIVES", default="", help="directives for Holdfast")
    add("--against", metavar="PEER", default=REDIS, help="a program, or NAME=VERSION of conda-forge (%(default)s)")
    add("--source", metavar="SERVER", default="redis-server", help="migration: a Redis or Valkey of version 7 or later")
    add("--tasks", type=int, default=16, help="locks: the larger number of tasks")
    add("--on-redis", action="store_true", help="locks: the five servers are redis-server")
    for flag in SUITE_FLAGS:
        add(f"--{flag}", action="append_const", const=flag, dest="flags", help=argparse.SUPPRESS)
    add("--migration", nargs="?", const="", help=argparse.SUPPRESS)
    # Options of former suites.
    add("--peer", help=argparse.SUPPRESS)
    add("--delay", type=int, default=0, help=argparse.SUPPRESS)
    return parser


def has_rows(suite: str, only: str | None) -> bool:
    return only is not None and any(row.matches(only) for row in SUITES[suite].rows)


def follow_successor(options: argparse.Namespace) -> None:
    """Leads from a former suite, or from rows that have moved, to those that replace them, and says so."""
    former = options.suite
    if former == "zones" and (options.only or "").startswith("LOOPBACK"):
        options.suite = "loopback"
    elif former in SUCCESSORS:
        options.suite, nearest = SUCCESSORS[former]
        is_in_zones = has_rows("zones", options.only) and not has_rows(options.suite, options.only)
        if former == "apps" and (options.delay or is_in_zones):
            options.suite = "zones"
        if not has_rows(options.suite, options.only):
            options.only = nearest
    else:
        return
    ignored = "".join(f"; --{name} has no effect" for name in ("peer", "delay") if getattr(options, name))
    print(f"bench: `{options.suite} --only '{options.only}'` replaces these rows of `{former}`{ignored}", file=sys.stderr)


def choose_suite(options: argparse.Namespace) -> None:
    """Sets `suite` and what the other words mean. Raises `ValueError` if they make no sense."""
    chosen = [SUITE_FLAGS[flag] for flag in options.flags or ()]
    if options.migration is not None:
        chosen.append(("migration", "*"))
        options.source = options.migration or options.source
    words = list(options.words)
    if words:
        chosen.append((words.pop(0), "*"))
    if len(chosen) > 1:
        raise ValueError("give only one suite")
    options.suite, only = chosen[0] if chosen else ("server", "*")
    if options.delay and (options.suite != "apps" or not 0 < options.delay <= DELAY_MS_MAX):
        raise ValueError("--delay is no longer an option; the suite zones has delayed links")
    follow_successor(options)
    if options.suite not in (ALL, *SUITES):
        raise ValueError(f"there is no suite {options.suite}; choose from {ALL}, {', '.join(SUITES)}")
    if options.suite == "builds":
        if len(words) == 1:
            raise ValueError(f"builds needs at least two servers, or none to compare {', '.join(PROFILES)}")
        options.builds = words or list(PROFILES)
        options.ours = options.builds[0]
    elif options.suite == "locks":
        options.on_redis |= "redis" in words
        options.prepare |= "prepare" in words
        parts = [word for word in words if word not in ("redis", "prepare")]
        if unknown := set(parts) - {row.name for row in locks.SUITE.rows}:
            raise ValueError(f"locks has no row {', '.join(sorted(unknown))}")
        only = ",".join(parts) or only
    elif words:
        raise ValueError(f"unexpected: {' '.join(words)}")
    options.only = options.only or only


def parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = make_parser()
    options = parser.parse_intermixed_args(arguments)
    try:
        choose_suite(options)
    except ValueError as error:
        parser.error(str(error))
    # The options that change the figures. The page's blocks get them, and name them in their captions.
    options.overrides = [f"--{name.replace('_', '-')}={value}" for name in MEASURED
                         if (value := getattr(options, name)) != parser.get_default(name)] + ["--quick"] * options.quick
    if options.quick:
        vars(options).update(QUICK)
    if suite := SUITES.get(options.suite):
        for name, default in ("rounds", suite.rounds), ("seconds", suite.seconds), ("scale", 1):
            if getattr(options, name) is None:
                setattr(options, name, default)
    if any(value is not None and value <= 0 for value in (options.rounds, options.seconds, options.scale, options.tasks)):
        parser.error("--rounds, --seconds, --scale and --tasks must be positive")
    if options.mix and not options.write:
        parser.error("--mix needs --write")
    if options.suite == ALL and options.only != "*":
        parser.error(f"--only needs another suite than {ALL}")
    return options
