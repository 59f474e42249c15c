"""The witness of the machine's pauses, and how they are set beside a load's longest latency."""

import tempfile
import time
import unittest
from pathlib import Path
from unittest import mock

from harness.processes import wait_until
from suites import witness
from suites.comparisons.fixed_rate import RATE, Outcome, witness_cells
from suites.witness import Pause


class Witness(unittest.TestCase):
    def test_only_pauses_that_overlap_the_longest_wait_explain_it(self):
        latencies_ms = [1.0] * (5 * RATE)
        latencies_ms[2 * RATE] = 400
        timer = [Pause(99, 0.9), Pause(102.1, 0.002), Pause(104, 0.05)]
        syncs = [Pause(101.95, 0.43), Pause(103, 0.001)]
        self.assertEqual(witness_cells(Outcome(100, latencies_ms), timer, syncs),
                         ["400 at 2.00 s", "2.00", "430", "50.0 at 4.00 s", "430 at 1.95 s"])

    def test_it_records_a_slow_sync(self):
        delay_s = 0.05
        with tempfile.TemporaryDirectory() as directory, mock.patch("os.fdatasync") as sync:
            sync.side_effect = lambda _: time.sleep(delay_s)
            with witness.witnessed(Path(directory)) as seen:
                wait_until("the witness syncs", lambda: sync.call_count > 1)
        self.assertGreaterEqual(seen.syncs[0].seconds, delay_s)
