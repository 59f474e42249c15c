"""The loads of `scripts/bench commands`, beside the command table. Nothing here starts a server."""

import re
import unittest
from collections import Counter
from fnmatch import fnmatchcase

from harness.client import Refusal
from harness.processes import ROOT
from suites.options import parse
from suites.page import Page
from suites.plan import Run, plan
from suites.processor.connection import scalars
from suites.processor.load import Data, family
from suites.processor.server_loads import WITHOUT_LOAD
from suites.processor.suite import LOADS
from suites.processor.summary import TO_PEER, WRITES, conclude
from suites.suite import Results

GLOBS = [glob for globs in WITHOUT_LOAD.values() for glob in globs]
LOADED = {name for load in LOADS for name in load.command_names()}


def table_rows() -> set[str]:
    """The reference is generated from the table, and `tree::generated` keeps it current."""
    usages = [usage.split() for usage in re.findall(r"^\| `([^`]+)`", (ROOT / "docs/reference/commands.md").read_text(), re.M)]
    rows_of = Counter(words[0] for words in usages)
    return {" ".join(words[:2]) if rows_of[words[0]] > 1 else words[0] for words in usages}


def has_reason(row: str) -> bool:
    return any(fnmatchcase(row, glob) for glob in GLOBS)


class Coverage(unittest.TestCase):
    def test_each_row_of_the_table_has_a_load_or_a_reason(self) -> None:
        rows = table_rows()
        self.assertLessEqual({"GET", "CLIENT ID", "LOCK.ACQUIRE", "XREADGROUP"}, rows)
        self.assertEqual(sorted(row for row in rows - LOADED if not has_reason(row)), [],
                         "give these a load in benches/suites/processor, or a reason in WITHOUT_LOAD")

    def test_no_reason_is_out_of_date(self) -> None:
        rows = table_rows()
        self.assertEqual([glob for glob in GLOBS if not any(fnmatchcase(row, glob) for row in rows)], [])
        self.assertEqual(sorted(filter(has_reason, rows & LOADED)), [])

    def test_each_load_has_a_name_of_its_own(self) -> None:
        self.assertEqual([name for name, count in Counter(load.name for load in LOADS).items() if count > 1], [])


class Running(unittest.TestCase):
    def test_rows_are_chosen_by_name_or_by_command(self) -> None:
        def rows(only: str) -> list[str]:
            return [row.name for row in Run(parse(["commands", "--only", only]), "").rows]

        self.assertEqual(rows("BITCOUNT l*,LMOVEM"), ["BITCOUNT large", "LMOVEM+BLMOVEM small", "LMOVEM+BLMOVEM large"])

    def test_a_mode_writes_only_its_own_table(self) -> None:
        arguments = ["commands", "--mode", "leader", "--write"]
        self.assertEqual([run.command for run in plan(parse(arguments), arguments, Page())], ["commands --mode=leader"])

    def test_a_quick_turn_is_no_longer_than_an_ordinary_one(self) -> None:
        self.assertEqual(parse(["commands", "--quick"]).seconds, parse(["commands"]).seconds)

    def test_a_cycle_gets_its_key_values_and_lists(self) -> None:
        data = Data("small", values={"V": "a $N"}, lists={"ALL": range(2)})
        self.assertEqual([load.name for load in family([data], "SET k v; GET k; GET k\nother: GET k")], ["SET+GET small", "other small"])
        self.assertEqual(data.expand(["k:$N", "$V", "@ALL", "$"], {"N": b"7"}), [b"k:7", b"a $N", b"0", b"1", b"$"])

    def test_an_error_is_found_at_any_depth_but_not_in_a_string(self) -> None:
        self.assertEqual(scalars(b"*3\r\n$6\r\n\r\n-ERR\r\n$-1\r\n:5\r\n"), [b"\r\n-ERR", b"5"])
        with self.assertRaisesRegex(Refusal, "WRONGTYPE"):
            scalars(b"*2\r\n+OK\r\n*1\r\n-WRONGTYPE no\r\n")

    def test_the_summary_has_the_geometric_mean_and_the_worst_row(self) -> None:
        results = Results(remembered={"÷ the cheapest peer": {"strings": {"GET": 0.1}, "databases": {"DBSIZE": 2.5}}})
        conclude(results)
        self.assertEqual(list(results.tables.values()), [[["strings", "1", "0.10", "0", "0.10, GET"],
                                                         ["databases", "1", "2.50", "1", "2.50, DBSIZE"],
                                                         ["**all**", "2", "0.50", "1", "2.50, DBSIZE"]]])

    def test_the_rows_that_write_have_a_mean_of_their_own(self) -> None:
        results = Results(remembered={TO_PEER: {"strings": {"GET": 0.1, "SET": 0.5, "INCR": 2.0}}, WRITES: {"SET", "INCR"}})
        conclude(results)
        self.assertIn(["**all writes**", "2", "1.00", "1", "2.00, INCR"], *results.tables.values())
