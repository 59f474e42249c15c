"""What happened in one trial, as `clients.js` and `trial.py` wrote it down. It has no verdicts.

Times are seconds since the clients began, on one monotonic clock.
"""

import json
from collections.abc import Sequence
from dataclasses import dataclass
from pathlib import Path

from .schedule import Fault

CLIENTS_FILE = "clients.json"
FAULTS_FILE = "faults.json"
# The outcomes of a request. A refused one has certainly not run, and an unknown one may have.
ACKNOWLEDGED, REFUSED, UNKNOWN = "acknowledged", "refused", "unknown"


@dataclass(frozen=True)
class Request:
    """An increment of the counter, a read of it, or the adding of a job."""

    id: int
    client: int
    call_s: float
    return_s: float
    outcome: str
    # The value of the counter, if the reply had one.
    value: int | None = None


@dataclass(frozen=True)
class Hold:
    """A client could rely on the lock from `return_s` to `until_s`: its release, or the earliest end of its TTL."""

    call_s: float
    return_s: float
    until_s: float


@dataclass(frozen=True)
class Record:
    length_s: float
    faults: Sequence[Fault]
    increments: Sequence[Request]
    reads: Sequence[Request]
    # The jobs of BullMQ, and those of the BRPOP workers. No two have the same id.
    jobs: Sequence[Request]
    list_jobs: Sequence[Request]
    holds: Sequence[Hold]
    # The id of a job for each time that a worker ran it.
    runs: Sequence[int]
    # At the end: the ids of the increments that the server has, and of the jobs that still wait for a worker.
    counted: frozenset[int]
    queued: frozenset[int]

    @property
    def all_jobs(self) -> list[Request]:
        return [*self.jobs, *self.list_jobs]


def load(directory: Path) -> Record:
    seen = json.loads((directory / CLIENTS_FILE).read_text())
    increments, reads, jobs, list_jobs = (
        [Request(**each) for each in seen[name]] for name in ("increments", "reads", "jobs", "list_jobs"))
    return Record(
        length_s=seen["length_s"],
        faults=[Fault(**each) for each in json.loads((directory / FAULTS_FILE).read_text())],
        increments=increments, reads=reads, jobs=jobs, list_jobs=list_jobs, holds=[Hold(**each) for each in seen["holds"]],
        runs=seen["runs"], counted=frozenset(seen["counted"]), queued=frozenset(seen["queued"]))
