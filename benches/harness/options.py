"""The command line of scripts/bench, with the older spellings of the suites."""

from __future__ import annotations

import argparse
import os
import tempfile
from collections.abc import Sequence

from .catalog import SUITES
from .comparisons import locks
from .costs import groups
from .peers import REDIS

ALL = "all"
# Flags that choose a suite, with the rows that they mean unless --only is given.
SUITE_FLAGS = {
    **{name: (name, "*") for name in ("first-look", "latency", "newer", "zones", "round-trips", "apps", "operations",
                                      "soak", "stalls", "fragmentation")},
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
                    f"  {ALL:15}everything that docs/benchmarks.md shows\n{suites}",
        epilog="Without a suite it runs `server`. Exits with 1 if a row fails, and in "
               f"{', '.join(name for name, suite in SUITES.items() if suite.enforces_goals)} if one misses its goal.")
    add = parser.add_argument
    add("words", nargs="*", help=argparse.SUPPRESS)
    add("--list", action="store_true", help="name the rows")
    add("--only", metavar="GLOBS", help="the rows to measure, separated by commas")
    add("--rounds", type=int)
    add("--seconds", type=float, help="the length of a turn")
    add("--scale", type=float, help="a factor for the numbers of keys and clients, and for the rates of soak")
    add("--quick", action="store_true", help="one short round on little data: a trial, not a result")
    add("--prepare", action="store_true", help="only install the peers and build the clients")
    add("--write", action="store_true", help="measure the suite's tables of docs/benchmarks.md, and write them there")
    add("--mix", action="store_true", help="with --write: allow tables of different commits on the page")
    add("--json", metavar="FILE", help="also write the tables and the figures of each round to this file")
    add("--data", metavar="DIRECTORY", default=tempfile.gettempdir(), help="where the servers keep their files")
    add("--ours", metavar="SERVER", default=os.environ.get("HOLDFAST_SERVER_BIN"),
        help="default: HOLDFAST_SERVER_BIN, or else the release build, which is made if it is missing")
    add("--ours-args", metavar="DIRECTIVES", default="", help="directives for Holdfast")
    add("--against", metavar="PEER", default=REDIS, help="a program, or NAME=VERSION of conda-forge (%(default)s)")
    add("--peer", metavar="COMMAND", action="append", default=[], help="first-look: this server instead of Valkey")
    add("--delay", metavar="MS", type=int, default=0, help="apps: the delay each way between the nodes; needs root")
    add("--source", metavar="SERVER", default="redis-server", help="migration: a Redis or Valkey of version 7 or later")
    add("--tasks", type=int, default=16, help="locks: the larger number of tasks")
    add("--on-redis", action="store_true", help="locks: the five servers are redis-server")
    for flag in SUITE_FLAGS:
        add(f"--{flag}", action="append_const", const=flag, dest="flags", help=argparse.SUPPRESS)
    add("--migration", nargs="?", const="", help=argparse.SUPPRESS)
    return parser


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
    if options.suite not in (ALL, *SUITES):
        raise ValueError(f"there is no suite {options.suite}; choose from {ALL}, {', '.join(SUITES)}")
    if options.suite == "builds" and not options.list:
        if len(words) != 2:
            raise ValueError("builds needs two servers: OLD NEW")
        options.old, options.ours = words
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
    if options.delay and (options.suite != "apps" or not 0 < options.delay <= DELAY_MS_MAX):
        parser.error(f"--delay is for the suite apps, and at most {DELAY_MS_MAX}")
    if options.mix and not options.write:
        parser.error("--mix needs --write")
    if options.suite == ALL and options.only != "*":
        parser.error(f"--only needs another suite than {ALL}")
    return options
