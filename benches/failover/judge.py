"""Finds the broken promises and the pauses in a record. A request with an unknown outcome promised nothing."""

from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from itertools import pairwise
from statistics import median

from .record import ACKNOWLEDGED, Hold, Record, Request


@dataclass(frozen=True)
class Pause:
    begin_s: float
    end_s: float

    @property
    def length_s(self) -> float:
        return self.end_s - self.begin_s


def acknowledged(requests: Iterable[Request]) -> list[Request]:
    return [request for request in requests if request.outcome == ACKNOWLEDGED]


def lost_writes(record: Record) -> list[Request]:
    return [write for write in acknowledged(record.increments) if write.id not in record.counted]


def lost_jobs(record: Record, jobs: Iterable[Request]) -> list[Request]:
    """Returns the jobs that were acknowledged, never ran, and are not in the queue."""
    kept = record.queued.union(record.runs)
    return [job for job in acknowledged(jobs) if job.id not in kept]


def repeated_jobs(record: Record, jobs: Iterable[Request]) -> int:
    runs = Counter(record.runs)
    return sum(runs[job.id] > 1 for job in jobs)


def double_holders(record: Record) -> list[Hold]:
    """Returns the grants that arrived while another client could still rely on the lock."""
    doubled, free_at_s = [], 0.0
    for hold in sorted(record.holds, key=lambda hold: hold.return_s):
        if hold.return_s < free_at_s:
            doubled.append(hold)
        free_at_s = max(free_at_s, hold.until_s)
    return doubled


def is_safe(record: Record) -> bool:
    return not (lost_writes(record) or lost_jobs(record, record.all_jobs) or double_holders(record))


def pauses(writes: Iterable[Request], length_s: float) -> list[Pause]:
    """Returns the periods between acknowledgements, with those before the first and after the last."""
    times = [0, *sorted(min(write.return_s, length_s) for write in acknowledged(writes)), length_s]
    return [Pause(begin_s, end_s) for begin_s, end_s in pairwise(times)]


def longest_s(found: Iterable[Pause]) -> float:
    return max((pause.length_s for pause in found), default=0)


def longest_pause_s(record: Record) -> float:
    """Returns the longest time in which no client had a write acknowledged."""
    return longest_s(pauses(record.increments, record.length_s))


def longest_pause_of_a_client_s(record: Record) -> float:
    clients = {write.client for write in record.increments}
    return longest_s(pause for client in clients for pause in pauses(
        (write for write in record.increments if write.client == client), record.length_s))


def longest_pause_after_s(record: Record, kind: str) -> float:
    """Returns the longest pause that ends between the beginning of a fault of this kind and that of the next fault."""
    ends: Sequence[float] = [*(fault.begin_s for fault in record.faults[1:]), record.length_s]
    periods = [(fault.begin_s, end_s) for fault, end_s in zip(record.faults, ends, strict=False) if fault.kind == kind]
    return longest_s(pause for pause in pauses(record.increments, record.length_s)
                     if any(begin_s < pause.end_s <= end_s for begin_s, end_s in periods))


def median_latency_ms(requests: Iterable[Request]) -> float:
    return 1000 * median(request.return_s - request.call_s for request in acknowledged(requests))
