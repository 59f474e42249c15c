"""Logs the loss of a lock at once, and a long hold, whatever its holder is doing.

The binding never calls Python, so a thread looks at the locks. It runs only while there are some.
"""

import _thread
import logging
import os
import sys
import threading
import time
from contextlib import suppress

from ._acquisitions import Acquisition

INTERVAL = 0.05
"""How often a lock is looked at, in seconds."""

_watched: dict[Acquisition, bool] = {}
_watching = threading.Lock()
"""Locked while the thread runs."""


def watch(acquisition: Acquisition) -> None:
    """Logs the loss of this lock, if that comes before `settle`."""
    _watched[acquisition] = True
    if _watching.acquire(blocking=False):
        # No thread can start while the interpreter ends. The release still reports a loss.
        with suppress(RuntimeError):
            # `Thread.start` waits, and a timeout of gevent in that wait would lose the acquired lock.
            _thread.start_new_thread(_run, (_watching,))


def settle(acquisition: Acquisition) -> None:
    """Stops watching a lock, and logs it if it has been lost."""
    if _watched.pop(acquisition, False) and acquisition.is_over():
        logging.getLogger("redlock_client").warning(
            "the lock %r was lost: stop touching the resource", acquisition.name
        )


def _run(watching: threading.Lock) -> None:
    while True:
        # gevent and eventlet replace `time.sleep`, and this thread may be one of their greenlets.
        time.sleep(INTERVAL)
        for acquisition in _watched.copy():
            if acquisition.is_over():
                settle(acquisition)
            else:
                acquisition.log_long_hold()
        if not _watched:
            watching.release()
            # A lock that has come just now has found the thread still running.
            if not (_watched and watching.acquire(blocking=False)):
                return


def _leave_parent() -> None:
    """A forked child has neither the locks of its parent nor the thread."""
    global _watching
    _watched.clear()
    _watching = threading.Lock()


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_leave_parent)
