"""Turns come in random order, and only the host's disturbance repeats one."""

import itertools
import unittest
from unittest import mock

from suites import machine
from suites.turns import ATTEMPTS_MAX, Turns


def host(*disturbed):
    """Disturbs the attempts with these numbers."""
    attempts = itertools.count()
    return mock.patch.object(machine, "disturbance", lambda _: "; disturbed" * (next(attempts) in disturbed))


class Taking(unittest.TestCase):
    def test_each_order_occurs_and_the_figures_keep_theirs(self):
        orders = set()
        with host():
            for _ in range(300):
                clock = itertools.count().__next__
                figures = Turns().take_round(dict.fromkeys("abc", clock))
                self.assertEqual(list(figures), list("abc"))
                orders.add(tuple(figures.values()))
        self.assertEqual(len(orders), 6)

    def test_a_disturbed_turn_is_repeated_whether_its_figure_is_good_or_bad(self):
        for figures in [1, 100], [100, 1]:
            turns = Turns()
            with host(0):
                self.assertEqual(turns.take(iter(figures).__next__), figures[1])
            self.assertEqual((turns.repeated, turns.disturbance()), (1, ""))

    def test_a_run_is_disturbed_if_over_a_tenth_of_its_turns_stay_so(self):
        for count, is_disturbed in (9, True), (10, False):
            turns = Turns()
            with host(*range(ATTEMPTS_MAX)):
                for _ in range(count):
                    turns.take(int)
            self.assertEqual(bool(turns.disturbance()), is_disturbed)

    def test_one_stolen_tick_disturbs_no_short_turn(self):
        for now, is_disturbed in ((1, 10), False), ((3, 40), True), ((5, 100), False), ((6, 100), True):
            with mock.patch.object(machine, "ticks", return_value=now):
                self.assertEqual(bool(machine.disturbance((0, 0))), is_disturbed, now)
