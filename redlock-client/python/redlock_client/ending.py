"""The warning that a lock is about to end, in the form of an event."""

from . import _native
from ._waiting import wait, wait_async
from .errors import LockNotOwnedError


class _BaseEnding:
    def __init__(self, name: object, held: _native.Held | None, margin: float) -> None:
        if not margin >= 0:
            raise ValueError(f"the margin is {margin}: use 0 or more seconds")
        if held is None:
            raise LockNotOwnedError("call ending() in the thread or task that has acquired the lock", lock_name=name)
        self._name, self._held, self._margin = name, held, margin

    def is_set(self) -> bool:
        """Whether at most the margin is left now. A renewal that succeeds after all clears it."""
        return self._held.remaining() <= self._margin


class Ending(_BaseEnding):
    """Like a `threading.Event` that is set when a lock is about to end. Any thread can use it."""

    def wait(self, timeout: float | None = None) -> bool:
        """Waits until it is set. Returns `False` if `timeout` seconds pass first."""
        limit = None if timeout is None else max(timeout, 0.0)
        return bool(wait(self._name, self._held.ending, self._margin, limit))


class AsyncEnding(_BaseEnding):
    """Like an `asyncio.Event` that is set when a lock is about to end. Any task can use it."""

    async def wait(self) -> bool:
        """Waits until it is set, and returns `True`."""
        return bool(await wait_async(self._name, self._held.ending, self._margin, None))
