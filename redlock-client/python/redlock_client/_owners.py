"""Tells who asks for a lock, and inside whose locks that code was started.

A thread alone is no owner: a pool runs the steps of many requests on it, each in its own context.
Nor is a context: the tasks that a holder starts get copies of it, and run beside the holder.
"""

import asyncio
import itertools
import sys
import threading
from contextvars import ContextVar
from typing import NamedTuple
from weakref import ref


def current_task() -> asyncio.Task[object] | None:
    try:
        return asyncio.current_task()
    except RuntimeError:
        # No event loop is running yet, as in `asyncio.run(lock.acquire())`.
        return None


def _current_runner() -> object:
    """The running task, greenlet or thread. Several of the first two can share one thread."""
    task = current_task()
    if task is not None:
        return task
    greenlet = sys.modules.get("greenlet")
    # A greenlet without a parent is the thread itself, which may have locked before the import.
    if greenlet is not None and greenlet.getcurrent().parent is not None:
        return greenlet.getcurrent()
    return threading.current_thread()


def has_ended(runner: object) -> bool:
    """Whether a task, greenlet or thread has ended. `None` is one that has been collected."""
    if isinstance(runner, asyncio.Task):
        return runner.done()
    if isinstance(runner, threading.Thread):
        try:
            return not runner.is_alive()
        except RuntimeError:
            # This is the answer for a thread that `threading` has not started.
            return True
    return not runner


class Owner:
    """A task, greenlet or thread, within one context."""

    def __init__(self, runner: object) -> None:
        self.runner = ref(runner)


class Request(NamedTuple):
    """One call that asks for a lock."""

    owner: Owner
    number: int
    """Later requests have greater numbers."""

    def encloses_caller(self) -> bool:
        """Whether the caller is the owner, or was started by it after this request."""
        return any(self.owner is latest.owner and self.number <= latest.number for latest in _latest.get())


_latest: ContextVar[tuple[Request, ...]] = ContextVar("redlock_client", default=())
"""The latest request of each owner from whose context this one was copied, the outermost first."""
_numbers = itertools.count()


def current_owner() -> Owner | None:
    """The caller, if it has ever asked for a lock."""
    latest = _latest.get()
    return latest[-1].owner if latest and latest[-1].owner.runner() is _current_runner() else None


def begin_request() -> Request:
    """Records that the caller asks for a lock."""
    request = Request(current_owner() or Owner(_current_runner()), next(_numbers))
    _latest.set((*enclosing(request.owner), request))
    return request


def enclosing(owner: Owner) -> list[Request]:
    """The latest requests of the other owners that have started the caller, and still run."""
    return [one for one in _latest.get() if one.owner is not owner and not has_ended(one.owner.runner())]
