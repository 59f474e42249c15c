"""Writing docs/reference/benchmarks.md, with suites that report a fixed line instead of starting servers."""

import contextlib
import io
import re
import subprocess
import tempfile
import unittest
from pathlib import Path
from unittest import mock

from harness.processes import ROOT, Failure
from suites import machine, runner
from suites.build import Build, find_build
from suites.catalog import SUITES
from suites.options import parse
from suites.page import Page
from suites.plan import plan
from suites.suite import Row, Suite
from suites.table import grid

PAGE = """# Title

Before.

<!-- scripts/bench first -->
<!-- end -->

Between.

<!-- scripts/bench second --only A --seconds 7 -->
<!-- end -->

After.
"""


class Writing(unittest.TestCase):
    def setUp(self):
        stack = contextlib.ExitStack()
        self.addCleanup(stack.close)
        self.page = Page(Path(stack.enter_context(tempfile.TemporaryDirectory()), "benchmarks.md"))
        self.page.path.write_text(PAGE)
        self.commit, self.broken, self.measured = "aaaaaaaa", set(), []
        self.profile = "release"
        suites = {name: Suite(name, "", [Row("A", "", self.measure), Row("B", "", self.measure)])
                  for name in ("first", "second", "third")}
        stack.enter_context(mock.patch.dict(SUITES, suites))
        stack.enter_context(mock.patch.multiple(runner, find_build=lambda *_: Build("", self.profile, self.commit),
                                                prepare=lambda _: [], check_data=lambda _: None))
        stack.enter_context(mock.patch.object(machine, "disturbance", return_value=""))
        self.printed = stack.enter_context(contextlib.redirect_stdout(io.StringIO()))

    def measure(self, bench):
        name = f"{bench.options.suite} {bench.row.name}"
        self.measured.append(name)
        if name in self.broken:
            raise Failure("broken")
        bench.compare(("peer", "ours"), rf"{name} \1 of {self.commit}", [2], [bench.options.seconds])
        bench.detail(("", "threads"), name, "4")

    def bench(self, line):
        given = parse(arguments := line.split())
        return runner.execute(given, plan(given, arguments, self.page), self.page)

    def commits(self):
        return [block.commit for block in self.page.blocks()]

    def test_all_fills_each_block_by_its_command_and_keeps_the_prose(self):
        self.assertEqual(self.bench("all --write"), [])
        self.assertEqual(self.measured, ["first A", "first B", "second A"])
        first, second = self.page.blocks()
        self.assertIn(r"| first A \1 of aaaaaaaa | 2.00 | 2.00 | 1.00 |", first.text)
        self.assertIn("| 7.00 | 3.50 |", second.text)
        self.assertIn("`scripts/bench second --only A --seconds 7`: one run; profile `release`; commit aaaaaaaa; ", second.text)
        self.assertEqual(self.page.path.read_text().replace(first.text, "").replace(second.text, ""), PAGE)

    def test_details_are_printed_but_not_written(self):
        self.bench("all --write")
        self.assertIn("| first A | 4 |", self.printed.getvalue())
        self.assertNotIn("threads", self.page.path.read_text())

    def test_without_write_the_page_stays(self):
        self.assertEqual(self.bench("all"), [])
        self.assertEqual(self.bench("first"), [])
        self.assertEqual(self.page.path.read_text(), PAGE)

    def test_a_caption_names_the_options_that_change_figures(self):
        self.bench("second --only A --seconds 7 --write --quick")
        self.assertIn("| 0.50 |", self.page.blocks()[1].text)
        self.assertIn("--seconds 7 --quick`", self.page.blocks()[1].text)

    def test_a_failed_suite_leaves_the_others_and_can_be_repeated_alone(self):
        self.bench("all --write")
        self.commit, self.broken = "bbbbbbbb", {"first A"}
        self.assertEqual(self.bench("all --write"), ["no result for A; repeat with scripts/bench first --write"])
        self.assertEqual(self.commits(), [None, "bbbbbbbb"])
        second, self.broken = self.page.blocks()[1], set()
        self.assertEqual(self.bench("first --write"), [])
        self.assertEqual((self.commits(), self.page.blocks()[1]), (["bbbbbbbb"] * 2, second))

    def test_a_run_that_stays_disturbed_is_not_written(self):
        with mock.patch.object(machine, "disturbance", return_value="; disturbed"):
            self.assertIn("`first` is not written; disturbed", self.bench("all --write")[0])
        self.assertEqual(self.page.path.read_text(), PAGE)

    def test_a_failure_keeps_earlier_figures_of_the_same_commit(self):
        self.bench("all --write")
        first, self.broken = self.page.blocks()[0], {"first B"}
        self.bench("all --write")
        self.assertEqual(self.page.blocks()[0], first)

    def test_commits_are_mixed_only_on_request(self):
        self.bench("all --write")
        self.commit, self.measured = "bbbbbbbb", []
        with self.assertRaisesRegex(Failure, "is of aaaaaaaa"):
            self.bench("second --write")
        self.assertEqual(self.measured, [])
        self.bench("second --write --mix")
        self.assertEqual(self.commits(), ["aaaaaaaa", "bbbbbbbb"])

    def test_a_server_of_unknown_profile_is_measured_but_not_written(self):
        self.profile = "unknown"
        with self.assertRaisesRegex(Failure, "--profile"):
            self.bench("all --write")
        self.assertEqual(self.measured, [])
        self.assertEqual(self.bench("all"), [])

    def test_only_what_has_a_block_can_be_written(self):
        for line in "third --write", "second --only B --write":
            with self.subTest(line), self.assertRaisesRegex(Failure, "no such table"):
                self.bench(line)

    def test_broken_markers_are_refused(self):
        for text in PAGE.replace("<!-- end -->\n", "", 1), PAGE + PAGE:
            self.page.path.write_text(text)
            with self.assertRaisesRegex(Failure, "each block needs"):
                self.bench("all --write")
            self.assertEqual(self.page.path.read_text(), text)

    def test_a_table_has_no_empty_column(self):
        self.assertEqual(grid(("", "b", "c"), [["1", "", "2"], ["3"]]), "|  | c |\n| --- | --- |\n| 1 | 2 |\n| 3 |  |")


class Profiles(unittest.TestCase):
    def test_the_directory_names_the_profile_unless_the_server_is_a_copy(self):
        for place, given, profile in ("dist", "release", "dist"), ("debug", None, "dev"), ("bin", None, "unknown"), ("bin", "quick", "quick"):
            with self.subTest(profile), tempfile.TemporaryDirectory() as directory:
                server = Path(directory, place, "holdfast-server")
                server.parent.mkdir()
                server.write_text("#!/bin/sh\necho commit=aaaaaaaa\n")
                server.chmod(0o755)
                self.assertEqual(find_build(str(server), given), Build(str(server), profile, "aaaaaaaa"))


class ThePage(unittest.TestCase):
    def test_each_table_names_its_profile_commit_and_machine(self):
        for block in Page().blocks():
            if block.text.strip().startswith("Not measured yet"):
                continue
            self.assertRegex(block.text, r"; profile `(release|dist|tuned)`[^;]*; commit [0-9a-f]{8}(-dirty)?; .*\d+ cores of ")

    @unittest.skipUnless((ROOT / ".git").exists() and not (ROOT / ".git/shallow").exists(), "this checkout has no history")
    def test_each_commit_that_the_manual_cites_is_an_ancestor(self):
        pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
        cited = {commit for page in pages for commit in re.findall(r"\bcommit ([0-9a-f]{8}(?:-dirty)?)\b", page.read_text())}
        self.assertTrue(cited)
        for commit in cited:
            asked = subprocess.run(["git", "merge-base", "--is-ancestor", commit, "HEAD"], cwd=ROOT, check=False)
            self.assertEqual(asked.returncode, 0, f"{commit} is not in this branch: measure again, on a commit of main")

    def test_no_table_has_more_than_seven_columns(self):
        lines = Page().path.read_text().splitlines()
        self.assertEqual([line for line in lines if line.startswith("|") and len(line.split("|")[1:-1]) > 7], [])

    def test_it_has_no_targets(self):
        self.assertNotRegex(Page().path.read_text(), r"(?i)\b(goals?|aims?|missed)\b")

    def test_each_block_asks_for_enough_rounds_of_enough_length(self):
        for run in plan(parse(["all"]), ["all"], Page()):
            self.assertTrue(run.options.rounds >= 15 or run.options.rounds * run.options.seconds >= 9, run.command)

    def test_each_block_names_rows_that_exist(self):
        runs = plan(parse(["all"]), ["all"], Page())
        self.assertEqual(runs[0].suite.name, "durable")
        for run in runs:
            for glob in run.options.only.split(","):
                self.assertTrue(any(row.matches(glob) for row in run.suite.rows), f"{run.command}: {glob}")

    def test_it_names_each_suite(self):
        text = Page().path.read_text()
        self.assertEqual([name for name in SUITES if f"`{name}" not in text and f"scripts/bench {name}" not in text], [])
