"""The verdicts as a Markdown table, with a column for each system."""

from collections.abc import Mapping, Sized

from suites.table import grid

from . import judge
from .record import REFUSED, UNKNOWN, Record
from .schedule import KINDS


def share(part: Sized, whole: Sized) -> str:
    return f"{len(part):,} of {len(whole):,}"


def cells(record: Record) -> dict[str, str]:
    outcomes = [write.outcome for write in record.increments]
    queues = {"BullMQ": record.jobs, "BRPOP": record.list_jobs}
    return {
        "acknowledged writes lost": share(judge.lost_writes(record), judge.acknowledged(record.increments)),
        **{f"acknowledged {name} jobs lost": share(judge.lost_jobs(record, jobs), judge.acknowledged(jobs))
           for name, jobs in queues.items()},
        "double holders of the lock": share(judge.double_holders(record), record.holds),
        "longest pause of all clients": f"{judge.longest_pause_s(record):.2f} s",
        **{f"… after a {kind}": f"{judge.longest_pause_after_s(record, kind):.2f} s" for kind in KINDS},
        "longest pause of one client": f"{judge.longest_pause_of_a_client_s(record):.2f} s",
        "writes refused": f"{outcomes.count(REFUSED):,}",
        "writes with an unknown outcome": f"{outcomes.count(UNKNOWN):,}",
        **{f"{name} jobs that ran more than once": f"{judge.repeated_jobs(record, jobs):,}" for name, jobs in queues.items()},
        "jobs left in the queue": f"{len(record.queued.difference(record.runs)):,}",
        "median time of a write": f"{judge.median_latency_ms(record.increments):.1f} ms",
        "median time of a read": f"{judge.median_latency_ms(record.reads):.1f} ms",
    }


def markdown(records: Mapping[str, Record]) -> str:
    columns = [cells(record) for record in records.values()]
    return grid(["", *records], [[row, *(column[row] for column in columns)] for row in columns[0]])
