"""The decisions of the suite `overload`, and its HAProxy file. Nothing here starts a server."""

import math
import unittest
from collections import Counter
from dataclasses import replace

from harness import proxy
from suites.overload import sweep
from suites.overload.crowd import Report

NORMAL = Report(seconds=1, successes=100, errors=0, last_error="", unanswered=0, cuts=0, p50_ms=5, p99_ms=20, lag_ms=0)


class Sweep(unittest.TestCase):
    def test_the_backlog_is_bounded_in_time(self):
        self.assertEqual([multiple * sweep.offered_s(multiple, 2) for multiple in sweep.MULTIPLES], [1, 2, 4, 6, 6])

    def test_only_pipelines_grow_with_the_load(self):
        self.assertEqual([sweep.CHEAP.pipeline_at(multiple) for multiple in (0.5, 1, 10)], [16, 16, 160])
        self.assertEqual(sweep.COSTLY.pipeline_at(10), 1)

    def test_a_window_is_normal_only_if_it_is_fast_and_complete(self):
        self.assertTrue(sweep.is_normal(NORMAL._replace(p50_ms=10, p99_ms=40), NORMAL))
        for change in {"p50_ms": 11}, {"p99_ms": 41}, {"errors": 1}, {"unanswered": 1}, {"cuts": 1}:
            with self.subTest(change):
                self.assertFalse(sweep.is_normal(NORMAL._replace(**change), NORMAL))

    def test_one_bad_round_shows_among_good_ones(self):
        good = sweep.Step(NORMAL, useful_rate=100, recovery_s=0, peak_bytes=100 << 20, incidents=Counter(elections=0),
                          generator_share=0.1)
        bad = replace(good, report=NORMAL._replace(p99_ms=900), recovery_s=math.inf,
                      incidents=Counter({"elections": 1, "failed checks": 0, "cut clients": 2}))
        self.assertEqual(sweep.summary([good, good]), ["20.0", "0.0", "none"])
        self.assertEqual(sweep.summary([good, bad, good, bad, good]), ["20.0", "over 4", "elections: 2; cut clients: 4"])


class PackagedFile(unittest.TestCase):
    def test_it_keeps_its_checks_and_asks_no_name_server(self):
        text = proxy.packaged(["10.0.0.1", "10.0.0.2", "10.0.0.3"], "127.0.0.1:7000")
        for kept in "bind 127.0.0.1:7000", "server c 10.0.0.3:6379 port 9121\n", "on-marked-down shutdown-sessions":
            self.assertIn(kept, text)
        for removed in "resolvers", "parse-resolv-conf", "example.com":
            self.assertNotIn(removed, text)
