"""The command line of scripts/bench."""

import argparse
import os
import tempfile
from collections.abc import Sequence

from .build import PROFILES, TUNED
from .catalog import SUITES
from .peers import REDIS, VALKEY
from .processor.modes import MODES

ALL = "all"
QUICK = {"rounds": 1, "seconds": 0.5, "scale": 0.02}
MEASURED = ("rounds", "seconds", "scale", "ours_args", "against", "peers", "baseline", "mode")


def make_parser() -> argparse.ArgumentParser:
    suites = "\n".join(f"  {name:15}{suite.summary}" for name, suite in SUITES.items())
    parser = argparse.ArgumentParser(
        prog="scripts/bench", usage="%(prog)s SUITE [options]", formatter_class=argparse.RawDescriptionHelpFormatter,
        description=f"Measures Holdfast. docs/reference/benchmarks.md has the methods.\n\nsuites:\n"
                    f"  {ALL:15}every table that the manual shows\n{suites}",
        epilog="Without a suite it runs `server`. Exits with 1 if a row fails.")
    add = parser.add_argument
    add("suite", nargs="?", default="server", choices=(ALL, *SUITES), metavar="SUITE", help=argparse.SUPPRESS)
    add("builds", nargs="*", help=argparse.SUPPRESS)
    add("--list", action="store_true", help="name the rows")
    add("--only", metavar="GLOBS", default="*", help="the rows to measure, separated by commas")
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
    add("--peers", default=f"{REDIS} {VALKEY}", help="commands, serving: peers as for --against, separated by spaces (%(default)s)")
    add("--mode", choices=MODES, default=MODES[0],
        help="commands: one server in memory, one with its synced journal, or the leader of three (%(default)s)")
    add("--baseline", metavar="SERVER", help="commands, serving, limit: another build of Holdfast to compare with")
    add("--source", metavar="SERVER", default="redis-server", help="migration: a Redis or Valkey of version 7 or later")
    add("--tasks", type=int, default=16, help="locks: the larger number of tasks")
    add("--on-redis", action="store_true", help="locks: the five servers are redis-server")
    return parser


def parse(arguments: Sequence[str]) -> argparse.Namespace:
    parser = make_parser()
    options = parser.parse_intermixed_args(arguments)
    if options.suite == "builds":
        if len(options.builds) == 1:
            parser.error(f"builds needs at least two servers, or none to compare {', '.join(PROFILES)}")
        options.builds = options.builds or list(PROFILES)
        options.ours = options.builds[0]
    elif options.builds:
        parser.error(f"unexpected: {' '.join(options.builds)}")
    # The options that change the figures. The page's blocks get them, and name them in their captions.
    options.overrides = [f"--{name.replace('_', '-')}={value}" for name in MEASURED
                         if (value := getattr(options, name)) != parser.get_default(name)] + ["--quick"] * options.quick
    if options.quick:
        vars(options).update(QUICK)
    if suite := SUITES.get(options.suite):
        for name, default in ("rounds", suite.rounds), ("seconds", suite.seconds), ("scale", 1):
            if getattr(options, name) is None:
                setattr(options, name, default)
        if options.quick:
            options.seconds = min(options.seconds, suite.seconds)
    if any(value is not None and value <= 0 for value in (options.rounds, options.seconds, options.scale, options.tasks)):
        parser.error("--rounds, --seconds, --scale and --tasks must be positive")
    if options.mix and not options.write:
        parser.error("--mix needs --write")
    if options.suite == ALL and options.only != "*":
        parser.error(f"--only needs another suite than {ALL}")
    return options
