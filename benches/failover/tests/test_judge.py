"""The verdicts of scripts/demo failover on records that are written out here. No server runs."""

import unittest
from dataclasses import replace

from failover import history, judge, report, schedule
from failover.record import ACKNOWLEDGED, REFUSED, UNKNOWN, Hold, Record, Request
from failover.schedule import Fault

EMPTY = Record(length_s=10, faults=[], increments=[], reads=[], jobs=[], list_jobs=[], holds=[], runs=[],
               counted=frozenset(), queued=frozenset())


def request(number: int, outcome: str = ACKNOWLEDGED, value: int | None = None) -> Request:
    return Request(number, client=0, call_s=number, return_s=number + 0.5, outcome=outcome, value=value)


def answers(*times_s: float, client: int = 0, outcome: str = ACKNOWLEDGED) -> list[Request]:
    return [Request(0, client, time_s, time_s, outcome) for time_s in times_s]


def ids(requests: list[Request]) -> list[int]:
    return [each.id for each in requests]


class Writes(unittest.TestCase):
    def test_an_acknowledged_write_that_is_missing_is_lost(self) -> None:
        record = replace(EMPTY, increments=[request(1), request(2), request(3)], counted=frozenset({1, 3}))
        self.assertEqual(ids(judge.lost_writes(record)), [2])
        self.assertFalse(judge.is_safe(record))

    def test_an_unknown_or_refused_write_is_not_lost(self) -> None:
        writes = [request(1, UNKNOWN), request(2, UNKNOWN), request(3, REFUSED)]
        self.assertTrue(judge.is_safe(replace(EMPTY, increments=writes, counted=frozenset({2}))))

    def test_an_unknown_write_does_not_make_up_for_a_lost_one(self) -> None:
        record = replace(EMPTY, increments=[request(1), request(2, UNKNOWN)], counted=frozenset({2}))
        self.assertEqual(ids(judge.lost_writes(record)), [1])


class Jobs(unittest.TestCase):
    def test_a_job_is_lost_if_it_is_acknowledged_has_not_run_and_does_not_wait(self) -> None:
        record = replace(EMPTY, jobs=[request(1), request(2), request(3), request(4, UNKNOWN)],
                         runs=[1], queued=frozenset({2}))
        self.assertEqual(ids(judge.lost_jobs(record, record.jobs)), [3])
        self.assertFalse(judge.is_safe(record))

    def test_a_repeated_job_counts_once_and_is_no_loss(self) -> None:
        record = replace(EMPTY, jobs=[request(1), request(2)], runs=[1, 2, 1, 1])
        self.assertEqual(judge.repeated_jobs(record, record.jobs), 1)
        self.assertTrue(judge.is_safe(record))

    def test_a_lost_job_of_the_brpop_workers_is_unsafe_and_a_repeated_one_is_not(self) -> None:
        record = replace(EMPTY, list_jobs=[request(1), request(2), request(3, UNKNOWN)], runs=[1, 1])
        self.assertEqual(ids(judge.lost_jobs(record, record.list_jobs)), [2])
        self.assertFalse(judge.is_safe(record))
        self.assertTrue(judge.is_safe(replace(record, queued=frozenset({2}))))


class Locks(unittest.TestCase):
    def test_asking_while_another_holds_is_no_double_holding(self) -> None:
        self.assertTrue(judge.is_safe(replace(EMPTY, holds=[Hold(1, 3, 4), Hold(0, 1, 3)])))

    def test_each_grant_within_a_long_hold_counts(self) -> None:
        long, first, second, later = Hold(0, 1, 8), Hold(2, 2, 3), Hold(4, 4, 5), Hold(9, 9, 10)
        record = replace(EMPTY, holds=[first, second, long, later])
        self.assertEqual(judge.double_holders(record), [first, second])
        self.assertFalse(judge.is_safe(record))


class Pauses(unittest.TestCase):
    def test_errors_do_not_end_a_pause(self) -> None:
        writes = [*answers(7, 1, 2, 9), *answers(4, outcome=REFUSED), *answers(5, outcome=UNKNOWN)]
        self.assertEqual(judge.longest_pause_s(replace(EMPTY, increments=writes)), 5)

    def test_a_system_that_never_begins_or_never_recovers_pauses(self) -> None:
        for writes, expected_s in (([], 10), (answers(8, 9), 8), (answers(1, 3), 7), (answers(1, 3, 50), 7)):
            self.assertEqual(judge.longest_pause_s(replace(EMPTY, increments=writes)), expected_s)

    def test_one_client_can_pause_while_another_is_served(self) -> None:
        record = replace(EMPTY, increments=[*answers(2, 4, 6, 8), *answers(1, 9, client=1)])
        self.assertEqual((judge.longest_pause_s(record), judge.longest_pause_of_a_client_s(record)), (2, 8))

    def test_a_pause_belongs_to_the_last_fault_before_its_end(self) -> None:
        faults = [Fault("kill", 1.5, 2), Fault("cut", 5.5, 6)]
        record = replace(EMPTY, faults=faults, increments=answers(1, 3, 4, 5, 6, 9))
        self.assertEqual([judge.longest_pause_after_s(record, kind) for kind in ("kill", "cut", "pause")], [2, 3, 0])


class Schedule(unittest.TestCase):
    def test_the_seed_decides(self) -> None:
        self.assertEqual(schedule.plan(7, 2), schedule.plan(7, 2))
        self.assertNotEqual(schedule.plan(7, 2), schedule.plan(8, 2))

    def test_each_round_has_each_fault_and_none_overlap(self) -> None:
        for seed in range(50):
            faults = schedule.plan(seed, 2)
            for one_round in (faults[:3], faults[3:]):
                self.assertCountEqual([fault.kind for fault in one_round], ["kill", "pause", "cut"])
            times = [0, *(time for fault in faults for time in (fault.begin_s, fault.end_s)), schedule.length_s(2)]
            self.assertEqual(times, sorted(times))


class Output(unittest.TestCase):
    RECORD = replace(
        EMPTY, increments=[request(1, value=1), request(2, UNKNOWN), request(3, REFUSED)],
        reads=[request(4), request(5, UNKNOWN)], holds=[Hold(1, 2, 3)], jobs=[request(6), request(7)], runs=[6])

    def test_the_history_leaves_unknown_writes_open_and_refused_ones_out(self) -> None:
        ms = 1_000_000
        self.assertEqual(list(history.operations(self.RECORD)), [
            {"key": "counter", "op": "increment", "result": 1, "call": 1000 * ms, "return": 1500 * ms},
            {"key": "counter", "op": "increment", "result": None, "call": 2000 * ms, "return": None},
            {"key": "counter", "op": "read", "result": None, "call": 4000 * ms, "return": 4500 * ms},
            {"key": "lock", "op": "acquire", "call": 1000 * ms, "return": 2000 * ms},
            {"key": "lock", "op": "release", "call": 3000 * ms, "return": 3000 * ms},
            {"key": "job:6", "op": "write", "args": [1], "call": 6000 * ms, "return": 6500 * ms},
            {"key": "job:6", "op": "read", "result": 1, "call": 8500 * ms, "return": 8500 * ms},
            {"key": "job:7", "op": "write", "args": [1], "call": 7000 * ms, "return": 7500 * ms},
            {"key": "job:7", "op": "read", "result": None, "call": 8500 * ms, "return": 8500 * ms},
        ])

    def test_each_kind_of_job_has_its_own_counts(self) -> None:
        cells = report.cells(replace(self.RECORD, list_jobs=[request(8), request(9), request(10)], runs=[6, 8, 8]))
        for name, expected in ("BullMQ", ("1 of 2", "0")), ("BRPOP", ("2 of 3", "1")):
            self.assertEqual((cells[f"acknowledged {name} jobs lost"], cells[f"{name} jobs that ran more than once"]), expected)

    def test_each_system_has_its_own_column(self) -> None:
        sound = replace(self.RECORD, counted=frozenset({1}), runs=[6, 7])
        self.assertEqual(report.markdown({"A": self.RECORD, "B": sound}).splitlines()[:7], [
            "|  | A | B |",
            "| --- | --- | --- |",
            "| acknowledged writes lost | 1 of 1 | 0 of 1 |",
            "| acknowledged BullMQ jobs lost | 1 of 2 | 0 of 2 |",
            "| acknowledged BRPOP jobs lost | 0 of 0 | 0 of 0 |",
            "| double holders of the lock | 0 of 1 | 0 of 1 |",
            "| longest pause of all clients | 8.50 s | 8.50 s |",
        ])
