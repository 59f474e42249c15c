"""A printed ratio is the median of the paired ratios, with its quartiles."""

import unittest

from harness.processes import Failure
from suites.table import ratio


class Ratios(unittest.TestCase):
    def test_a_drift_that_meets_both_sides_changes_nothing(self):
        speeds = [100, 50, 200, 70, 130]
        self.assertEqual(ratio([0.9 * speed for speed in speeds], speeds), "0.90 (0.90–0.90)")

    def test_turns_are_compared_in_pairs(self):
        # The quotient of the two medians would be 0.70.
        self.assertEqual(ratio([1264, 1880, 1188], [1812, 2000, 1200]), "0.94 (0.82–0.96)")

    def test_single_turns_do_not_move_the_quartiles(self):
        self.assertEqual(ratio([1, 90, 95, 100, 1000], [100] * 5), "0.95 (0.90–1.00)")

    def test_one_pair_has_no_quartiles(self):
        self.assertEqual(ratio([3], [2]), "1.50")

    def test_a_baseline_of_zero_is_no_result(self):
        with self.assertRaisesRegex(Failure, "too short"):
            ratio([1], [0])
