"""The command line of scripts/bench. Nothing here starts a server."""

import contextlib
import io
import shlex
import unittest

from harness.processes import Failure
from suites.options import parse
from suites.plan import Run


def rows(line):
    return [row.name for row in Run(parse(shlex.split(line)), line).rows]


class Suites(unittest.TestCase):
    def test_no_suite_means_one_server(self):
        self.assertEqual(rows("--only 'SET_P1,MEM_zset*,BGSAVE_1M'"), ["SET_P1", "MEM_zset_1M", "BGSAVE_1M"])

    def test_builds_takes_servers(self):
        options = parse(["builds", "before", "after", "--only", "follower*"])
        self.assertEqual(options.builds, ["before", "after"])
        self.assertEqual(parse(["builds"]).builds, ["release", "quick", "dist"])

    def test_overload_has_rows_for_loads_and_for_crowds(self):
        self.assertEqual(rows("overload"), ["CHEAP", "COSTLY", "INFO_BURST", "INFO_LATENCY", "RECONNECT"])


class Options(unittest.TestCase):
    def test_a_suite_has_defaults_of_its_own(self):
        self.assertEqual(parse(["soak"]).seconds, 1200)
        self.assertEqual(parse(["soak", "--seconds", "30"]).seconds, 30)
        self.assertEqual(parse(["zones", "--quick"]).rounds, 1)

    def test_nonsense_is_refused(self):
        for line in ("zones locks", "nothing", "zones more", "builds one", "zones --rounds 0", "zones --seconds -1", "zones --mix",
                     "all --only GET"):
            with self.subTest(line), contextlib.redirect_stderr(io.StringIO()), self.assertRaises(SystemExit) as refusal:
                parse(line.split())
            self.assertEqual(refusal.exception.code, 2)
        with self.assertRaisesRegex(Failure, "matches no row"):
            rows("zones --only NOTHING")
