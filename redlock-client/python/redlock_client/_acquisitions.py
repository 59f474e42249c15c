"""Knows which thread or task holds which lock, so that it can enter again, or is told that it cannot."""

import logging
import os
import time
from weakref import WeakValueDictionary

from . import _native
from ._callbacks import Callbacks
from ._owners import Owner, Request, enclosing
from ._settings import Settings
from .errors import LockError, LockNotOwnedError

LONG_HOLD_TIMEOUTS = 100
"""A lock that is held for this many times its `timeout` may have been forgotten, and is logged."""

# No error advises `reentrant=True`: requests that share a thread without contexts would then overlap.
WAITS_FOR_ITSELF = (
    "the caller already holds the lock, and would wait for itself: release it first, "
    "or pass the held lock to the code that needs it"
)


class Acquisition:
    """A lock that the nodes have granted. Re-entrant locks share it."""

    def __init__(
        self, name: object, held: _native.Held, settings: Settings, request: Request, callbacks: Callbacks
    ) -> None:
        self.name = name
        self.held = held
        self.settings = settings
        self.request = request
        self.callbacks = callbacks
        """A renewal may need credentials, also after the program has dropped the client."""
        self.entries = 1
        self.process = os.getpid()
        self._is_long_at: float | None = time.monotonic() + LONG_HOLD_TIMEOUTS * settings.timeout

    def log_long_hold(self) -> None:
        if self._is_long_at is not None and time.monotonic() > self._is_long_at:
            self._is_long_at = None
            logging.getLogger("redlock_client").warning(
                "the lock %r has been held for %d times its timeout: if it can be abandoned, it needs a max_hold",
                self.name,
                LONG_HOLD_TIMEOUTS,
            )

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


class Acquisitions:
    """The acquisitions of one client, by owner and resource."""

    def __init__(self) -> None:
        self._known: WeakValueDictionary[tuple[Owner, bytes], Acquisition] = WeakValueDictionary()

    def add(self, acquisition: Acquisition) -> None:
        for resource in acquisition.settings.names:
            outer = self._known.get((acquisition.request.owner, resource))
            # Of nested readers, the outer one stays longest.
            if outer is None or outer.is_over():
                self._known[acquisition.request.owner, resource] = acquisition

    def _of(self, owner: Owner, wanted: Settings) -> list[Acquisition]:
        """What `owner` holds of the wanted resources."""
        found = (self._known.get((owner, resource)) for resource in wanted.names)
        # A forked child is another owner, although it runs in the same thread.
        return [one for one in found if one is not None and one.entries > 0 and one.process == os.getpid()]

    def enter(self, owner: Owner, name: object, wanted: Settings, wait: float | None) -> Acquisition | None:
        """Enters a lock that `owner` holds, if `wanted` allows that. Refuses a wait that could never end."""
        is_endless = wait is None and not wanted.at_least
        for outer in self._of(owner, wanted):
            if wanted.reentrant and outer.covers(wanted):
                if outer.is_over():
                    raise LockNotOwnedError("the lock was lost: leave it before you enter again", lock_name=name)
                outer.entries += 1
                return outer
            if is_endless and outer.blocks_for_ever(wanted):
                remedy = "; take all resources at once, in the strongest mode" if wanted.reentrant else ""
                raise LockError(WAITS_FOR_ITSELF + remedy, lock_name=name)
        if is_endless and wanted.reentrant:
            self._refuse_under_parent(owner, name, wanted)
        return None

    def _refuse_under_parent(self, owner: Owner, name: object, wanted: Settings) -> None:
        """A child must not enter, because it runs beside its parent and its siblings."""
        for parent in enclosing(owner):
            for outer in self._of(parent.owner, wanted):
                if outer.request.number <= parent.number and outer.blocks_for_ever(wanted):
                    raise LockError(
                        "the task or thread that started this one holds the lock, and may wait for it: pass the "
                        "held lock to this code, or give it a blocking_timeout to wait for its own turn",
                        lock_name=name,
                    )
