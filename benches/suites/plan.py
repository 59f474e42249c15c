"""Turns a command line into runs of suites: one, or those that the blocks of docs/reference/benchmarks.md name."""

import shlex
from argparse import Namespace
from collections.abc import Sequence
from dataclasses import dataclass

from harness.processes import Failure

from .catalog import SUITES
from .options import ALL, parse
from .page import Block, Page
from .processor.modes import MEMORY
from .suite import Row, Suite


@dataclass(frozen=True)
class Run:
    options: Namespace
    # The arguments that repeat it.
    command: str
    # The command of the page's block that it measures.
    block: str | None = None

    @property
    def suite(self) -> Suite:
        return SUITES[self.options.suite]

    @property
    def rows(self) -> list[Row]:
        if rows := [row for row in self.suite.rows if row.matches(self.options.only)]:
            return rows
        raise Failure(f"--only {self.options.only} matches no row; see scripts/bench {self.suite.name} --list")


def of_block(block: Block, given: Namespace) -> Run:
    overrides = [word for word in given.overrides if word not in parse(block.arguments).overrides]
    options = parse([*block.arguments, *overrides])
    options.data = given.data
    return Run(options, " ".join([block.command, *map(shlex.quote, overrides)]), block.command)


def plan(given: Namespace, arguments: Sequence[str], page: Page) -> list[Run]:
    if given.suite != ALL and not given.write:
        return [Run(given, shlex.join(arguments))]
    runs = [of_block(block, given) for block in page.blocks() if given.mode in (MEMORY, parse(block.arguments).mode)]
    chosen = [run for run in runs if given.suite in (ALL, run.options.suite) and given.only in ("*", run.options.only)]
    if not chosen:
        raise Failure(f"{page.path.name} has no such table. It has: {'; '.join(run.command for run in runs)}")
    return chosen


def refuse_to_mix(page: Page, runs: Sequence[Run], commit: str) -> None:
    """Fails if the page would have figures of another commit even after these runs."""
    if kept := [block for block in page.of_other_commits(commit) if block.command not in (run.block for run in runs)]:
        raise Failure(f"the server is of commit {commit}, but `{kept[0].command}` on the page is of {kept[0].commit}. "
                      f"Run scripts/bench {ALL} --write, or give --mix")
