"""A printed ratio agrees with the figures beside it, and shows a wide spread: in the harness, and on the page."""

import random
import re
import unittest

from harness.processes import Failure
from suites.page import Page
from suites.table import grid, middle, ratio, value_of

COLUMNS = ("", "theirs", "ours", "ratio")
RATIO = re.compile(r"([\d.,]+)(?: \(([\d.,]+)–([\d.,]*\d)(, noisy)?\))?")


def comparisons(text):
    """Yields the cells of the baseline, the figure and the ratio of each comparison in these tables."""
    for table in re.findall(r"(?:^\|.*\n?)+", text, re.M):
        columns, _, *lines = ([cell.strip() for cell in line.split("|")[1:-1]] for line in table.splitlines())
        for line in lines:
            for nth, column in enumerate(columns):
                if column == "ratio":
                    yield line[nth - 2], line[nth - 1], line[nth]
                elif column.startswith("÷ ") and line[nth]:
                    yield line[columns.index(column.removeprefix("÷ "))], line[columns.index("Holdfast")], line[nth]


def is_right(baseline, figure, cell):
    quotient, lowest, highest, mark = RATIO.fullmatch(cell).groups()
    rounding = 0.501 * 10 ** -len(quotient.partition(".")[2])
    is_wide = bool(lowest) and value_of(highest) > 1.25 * value_of(lowest)
    return abs(value_of(figure) / value_of(baseline) - value_of(quotient)) <= rounding and is_wide == bool(mark)


def wrong(text):
    return [cells for cells in comparisons(text) if not is_right(*cells)]


class Ratios(unittest.TestCase):
    def test_rounds_that_disagree_are_marked(self):
        # The medians are 1,264 and 1,812, whereas the median of the rounds' ratios is 0.94.
        self.assertEqual(ratio([1264, 1880, 1188], [1812, 2000, 1200]), "0.70 (0.70–0.99, noisy)")
        self.assertEqual(ratio([90, 95, 100], [100, 100, 100]), "0.95 (0.90–1.00)")

    def test_any_rounds_agree_with_their_figures(self):
        dice = random.Random(1)
        for _ in range(1000):
            theirs, ours = ([10 ** dice.uniform(-1, 5) for _ in range(5)] for _ in range(2))
            self.assertEqual(wrong(grid(COLUMNS, [["load", middle(theirs), middle(ours), ratio(ours, theirs)]])), [])

    def test_a_baseline_of_zero_is_no_result(self):
        with self.assertRaisesRegex(Failure, "too short"):
            ratio([1], [0])

    def test_the_check_notices_a_wrong_ratio_and_a_missing_mark(self):
        for cell in "0.94 (0.70–0.99, noisy)", "0.70 (0.70–0.99)":
            self.assertTrue(wrong(grid(COLUMNS, [["load", "1,812", "1,264", cell]])), cell)

    def test_the_page_agrees_with_itself(self):
        text = Page().path.read_text()
        self.assertTrue(list(comparisons(text)))
        self.assertEqual(wrong(text), [])
