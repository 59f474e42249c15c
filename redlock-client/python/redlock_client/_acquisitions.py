"""Knows which thread or task holds which lock, so that it can enter again, or is told that it cannot."""

import asyncio
import os
import sys
import threading
from weakref import WeakValueDictionary

from . import _native
from ._settings import Settings
from .errors import LockError, LockNotOwnedError


class Acquisition:
    """A lock that the nodes have granted. Re-entrant locks share it."""

    def __init__(self, name: object, held: _native.Held, settings: Settings) -> None:
        self.name = name
        self.held = held
        self.settings = settings
        self.entries = 1
        self.process = os.getpid()

    def is_over(self) -> bool:
        """Whether it was released or lost."""
        return self.held.remaining() == 0

    def covers(self, wanted: Settings) -> bool:
        """Whether its holder already has all that `wanted` asks for."""
        own = self.settings
        is_exclusive = not own.shared and own.permits is None
        return (
            set(wanted.names) <= set(own.names)
            and (is_exclusive or (own.shared, own.permits) == (wanted.shared, wanted.permits))
            and (self.held.token is not None or not wanted.fenced)
        )

    def blocks_for_ever(self, wanted: Settings) -> bool:
        """Whether `wanted` cannot be had on a common resource before this one is released."""
        own = self.settings
        if self.is_over() or not own.renew or own.max_hold is not None:
            return False
        if own.permits is not None and wanted.permits is not None:
            return own.permits[0] + wanted.permits[0] > wanted.permits[1]
        return not (own.shared and wanted.shared)


def current_owner() -> object:
    """The running task, greenlet or thread. Several of the first two can share one thread."""
    try:
        task = asyncio.current_task()
    except RuntimeError:
        task = None
    if task is not None:
        return task
    greenlet = sys.modules.get("greenlet")
    # A greenlet without a parent is the thread itself, which may have locked before the import.
    if greenlet is not None and greenlet.getcurrent().parent is not None:
        return greenlet.getcurrent()
    return threading.current_thread()


class Acquisitions:
    """The acquisitions of one client, by owner and resource."""

    def __init__(self) -> None:
        self._known: WeakValueDictionary[tuple[object, bytes], Acquisition] = WeakValueDictionary()

    def add(self, owner: object, acquisition: Acquisition) -> None:
        for resource in acquisition.settings.names:
            outer = self._known.get((owner, resource))
            # Of nested readers, the outer one stays longest.
            if outer is None or outer.is_over():
                self._known[owner, resource] = acquisition

    def enter(self, owner: object, name: object, wanted: Settings, wait: float | None) -> Acquisition | None:
        """Enters a lock that `owner` holds, if `wanted` allows that. Refuses a wait that could never end."""
        for resource in wanted.names:
            outer = self._known.get((owner, resource))
            # A forked child is another owner, although it runs in the same thread.
            if outer is None or outer.entries == 0 or outer.process != os.getpid():
                continue
            if wanted.reentrant and outer.covers(wanted):
                if outer.is_over():
                    raise LockNotOwnedError("the lock was lost: leave it before you enter again", lock_name=name)
                outer.entries += 1
                return outer
            if wait is None and not wanted.at_least and outer.blocks_for_ever(wanted):
                remedy = "take all resources at once, in the strongest mode" if wanted.reentrant else "pass reentrant=True"
                raise LockError(f"the caller already holds the lock, and would wait for itself: {remedy}", lock_name=name)
        return None
