"""The command line of scripts/bench, and its older spellings. Nothing here starts a server."""

import contextlib
import io
import shlex
import subprocess
import unittest

from harness.processes import ROOT, Failure
from suites.catalog import SUITES
from suites.options import parse
from suites.plan import Run


def rows(line):
    return [row.name for row in Run(parse(shlex.split(line)), line).rows]


def listed(script, *arguments):
    return subprocess.run([ROOT / "scripts" / script, *arguments, "--list"], capture_output=True, text=True, check=True).stdout


class Spellings(unittest.TestCase):
    def test_a_flag_means_its_suite(self):
        for name in ("zones", "round-trips", "soak", "stalls", "fragmentation", "migration"):
            with self.subTest(name):
                self.assertEqual(parse([f"--{name}"]).suite, name)
                self.assertEqual(rows(f"--{name}"), rows(name))

    def test_a_former_suite_leads_to_its_successor_and_says_so(self):
        for line, suite, first in (
            ("apps", "loopback", "SET_1"), ("apps --only SET_P1", "loopback", "SET_50"),
            ("apps --only BULLMQ", "zones", "BULLMQ_C50"), ("apps --delay 1", "zones", "RATE_LIMITER"),
            ("first-look --peer valkey-server", "server", "SET_P1"), ("latency", "server", "SET_P1"),
            ("newer --only INCREX", "server", "SET_P16"), ("operations --only SNAPSHOTS", "stalls", "SNAPSHOTS"),
            ("zones --only LOOPBACK_SET_50", "loopback", "SET_50"),
        ):
            for spelling in line, f"--{line}":
                with self.subTest(spelling), contextlib.redirect_stderr(io.StringIO()) as said:
                    self.assertEqual((parse(spelling.split()).suite, rows(spelling)[0]), (suite, first))
                    self.assertIn(f"`{suite} --only", said.getvalue())

    def test_no_suite_means_one_server(self):
        self.assertEqual(rows("--only 'SET_P1,MEM_zset*,BGSAVE_1M_added_ms'"), ["SET_P1", "MEM_zset_1M", "BGSAVE_1M"])

    def test_the_two_flags_of_groups_share_its_rows(self):
        self.assertEqual({*rows("--groups"), *rows("--group-costs")}, set(rows("groups")))
        self.assertNotIn("BULLMQ", rows("--groups"))
        self.assertNotIn("writes", rows("--group-costs"))
        self.assertEqual(rows("--groups --only move"), rows("--group-costs --only LMOVE"))

    def test_migration_takes_its_source(self):
        self.assertEqual(parse(["--migration"]).source, "redis-server")
        self.assertEqual(parse(["--migration", "valkey-server"]).source, "valkey-server")

    def test_the_sibling_scripts_run_suites(self):
        for script, suite in ("bench-cluster", "etcd"), ("bench-locks", "locks"), ("bench-builds", "builds"):
            with self.subTest(script):
                self.assertEqual([line.split("  ")[0] for line in listed(script).splitlines()],
                                 [row.name for row in SUITES[suite].rows])

    def test_the_words_of_locks_and_builds(self):
        options = parse(["locks", "--tasks", "4", "redis", "rust", "--rounds", "2", "prepare", "frozen"])
        self.assertEqual((options.on_redis, options.prepare, options.only, options.tasks), (True, True, "rust,frozen", 4))
        options = parse(["builds", "before", "after", "--only", "follower*"])
        self.assertEqual(options.builds, ["before", "after"])
        self.assertEqual(parse(["builds"]).builds, ["release", "quick", "dist"])

    def test_overload_has_rows_for_loads_and_for_crowds(self):
        self.assertEqual(rows("overload"), ["CHEAP", "COSTLY", "INFO_BURST", "INFO_LATENCY", "RECONNECT"])

    def test_figures_of_one_load_choose_one_row(self):
        self.assertEqual(rows("etcd --only put_64_p99,put_64_cpu"), ["put_64"])


class Options(unittest.TestCase):
    def test_a_suite_has_defaults_of_its_own(self):
        self.assertEqual(parse(["soak"]).seconds, 1200)
        self.assertEqual(parse(["soak", "--seconds", "30"]).seconds, 30)
        self.assertEqual(parse(["zones", "--quick"]).rounds, 1)

    def test_nonsense_is_refused(self):
        for line in ("--zones --apps", "zones --apps", "nothing", "zones more", "builds one", "locks nothing", "zones --delay 1",
                     "apps --delay 1001", "zones --rounds 0", "zones --seconds -1", "zones --mix", "all --only GET"):
            with self.subTest(line), contextlib.redirect_stderr(io.StringIO()), self.assertRaises(SystemExit) as refusal:
                parse(line.split())
            self.assertEqual(refusal.exception.code, 2)
        with self.assertRaisesRegex(Failure, "matches no row"):
            rows("zones --only NOTHING")
