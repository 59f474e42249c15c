"""Records the pauses of the machine from outside the servers, to tell them from a server's own.

A late timer means that the processors were withheld, and a slow sync that the disk was. Either can still be the
work of a server that takes all of them.
"""

import os
import tempfile
import time
from collections.abc import Iterable, Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path
from threading import Event
from typing import NamedTuple

TIMER_S = 0.001
# Far shorter than the pauses of interest, but few syncs beside those of the servers.
SYNC_INTERVAL_S = 0.02
BLOCK = bytes(4096)


class Pause(NamedTuple):
    # A Unix time, because the load generator names its start in that.
    began_s: float
    seconds: float

    def overlaps(self, other: Pause) -> bool:
        return self.began_s <= other.began_s + other.seconds and other.began_s <= self.began_s + self.seconds


@dataclass
class Witness:
    # By how much each sleep was too long.
    timer: list[Pause] = field(default_factory=list)
    # How long each write took with its sync.
    syncs: list[Pause] = field(default_factory=list)


def longest(pauses: Iterable[Pause], during: Pause) -> Pause | None:
    return max(filter(during.overlaps, pauses), key=lambda pause: pause.seconds, default=None)


def watch_timer(is_over: Event) -> list[Pause]:
    pauses, woken_s = [], time.time()
    while not is_over.wait(TIMER_S):
        # Each sleep counts from the end of the last one, so that no pause falls between two.
        due_s, woken_s = woken_s + TIMER_S, time.time()
        pauses.append(Pause(due_s, max(0, woken_s - due_s)))
    return pauses


def watch_disk(descriptor: int, is_over: Event) -> list[Pause]:
    pauses = []
    while not is_over.wait(SYNC_INTERVAL_S):
        began_s = time.time()
        overwrite(descriptor)
        pauses.append(Pause(began_s, time.time() - began_s))
    return pauses


def overwrite(descriptor: int) -> None:
    os.pwrite(descriptor, BLOCK, 0)
    os.fdatasync(descriptor)


@contextmanager
def witnessed(directory: Path) -> Iterator[Witness]:
    """Yields a witness that has its pauses once the block has ended. It syncs a file in `directory`."""
    witness, is_over = Witness(), Event()
    with tempfile.NamedTemporaryFile(dir=directory) as file, ThreadPoolExecutor(2) as pool:
        # The first write allocates the block, so it takes longer than the others.
        overwrite(file.fileno())
        try:
            timer = pool.submit(watch_timer, is_over)
            syncs = pool.submit(watch_disk, file.fileno(), is_over)
            yield witness
        finally:
            is_over.set()
    witness.timer, witness.syncs = timer.result(), syncs.result()
