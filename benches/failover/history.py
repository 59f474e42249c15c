"""Turns a record into the history that tests/porcupine checks. docs/internals/testing.md defines the format."""

import json
from collections.abc import Iterator
from pathlib import Path

from .judge import acknowledged
from .record import ACKNOWLEDGED, REFUSED, Record, Request


def line(key: str, op: str, call_s: float, return_s: float | None, **fields: object) -> dict[str, object]:
    return {"key": key, "op": op, **fields,
            "call": round(call_s * 1e9), "return": None if return_s is None else round(return_s * 1e9)}


def return_s(request: Request) -> float | None:
    return request.return_s if request.outcome == ACKNOWLEDGED else None


def operations(record: Record) -> Iterator[dict[str, object]]:
    for write in record.increments:
        if write.outcome != REFUSED:
            yield line("counter", "increment", write.call_s, return_s(write), result=write.value)
    for read in acknowledged(record.reads):
        yield line("counter", "read", read.call_s, read.return_s, result=read.value)
    for hold in record.holds:
        yield line("lock", "acquire", hold.call_s, hold.return_s)
        yield line("lock", "release", hold.until_s, hold.until_s)
    # A job is a register: adding writes it, and a read at the end finds it if it has run or is in the queue.
    kept = record.queued.union(record.runs)
    end_s = max((job.return_s for job in record.jobs), default=0) + 1
    for job in record.jobs:
        yield line(f"job:{job.id}", "write", job.call_s, return_s(job), args=[1])
        yield line(f"job:{job.id}", "read", end_s, end_s, result=1 if job.id in kept else None)


def export(record: Record, path: Path) -> None:
    path.write_text("".join(json.dumps(operation) + "\n" for operation in operations(record)))
