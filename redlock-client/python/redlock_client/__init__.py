"""Distributed locks with fencing tokens, over Holdfast, Redis or Valkey servers.

    from redlock_client import Client

    client = Client(["redis://a", "redis://b", "redis://c"])
    with client.lock("orders:42") as lock:
        print("at work under token", lock.token)

`redlock_client.asyncio` has the same for asyncio.
"""

import functools
import sys
import threading
from collections.abc import Callable
from types import TracebackType
from typing import Any, Self, cast

from ._callbacks import LockEvent
from ._holds import Hold
from ._owners import begin_request
from ._waiting import wait
from .base import BaseClient, BaseLock, Holder, Name, to_bytes, to_holder
from .ending import Ending
from .errors import (
    LockConfigError,
    LockContendedError,
    LockError,
    LockNotOwnedError,
    LockUnavailableError,
    LockUnsupportedError,
)
from .fence import Fenced, StaleTokenError
from .simulator import Simulator

__all__ = [
    "Client",
    "Ending",
    "Fenced",
    "Holder",
    "Lock",
    "LockConfigError",
    "LockContendedError",
    "LockError",
    "LockEvent",
    "LockNotOwnedError",
    "LockUnavailableError",
    "LockUnsupportedError",
    "Simulator",
    "StaleTokenError",
]


def _also_in_the_order_of_redis_py[F: Callable[..., bool]](acquire: F) -> F:
    """Lets `acquire` take `(sleep, blocking, blocking_timeout, token)` too, where the types show it."""

    @functools.wraps(acquire)
    def either(self: Any, *args: Any, **named: Any) -> bool:
        if args and (
            isinstance(args[0], float)
            or any(isinstance(second, bool) for second in args[1:2])
            or "blocking" in named
        ):
            names = ("sleep", "blocking", "blocking_timeout", "token")
            if not isinstance(args[0], bool) and len(args) <= len(names):
                return acquire(self, **dict(zip(names, args)), **named)
        return acquire(self, *args, **named)

    return cast(F, either)


class Lock(BaseLock):
    """A lock with the interface of `redis.lock.Lock`, made by `Client.lock`.

    While it is held, it is renewed in the background. It ends `timeout` seconds after this process
    dies or loses the nodes. `BaseLock` says whom it belongs to.
    """

    def _place(self) -> object:
        return threading.current_thread()

    def owned(self) -> bool:
        """Whether the caller holds the lock."""
        return self.remaining > 0

    def ending(self, margin: float) -> Ending:
        """An event that is set when at most `margin` seconds of the caller's lock are left.

        Work that needs that long to stop can then do so under the lock. It is also set when the
        lock is released or lost. Choose a `timeout` of at least three times the margin.
        """
        return Ending(self.name, self._held, margin)

    @_also_in_the_order_of_redis_py
    def acquire(
        self,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        sleep: float | None = None,
        token: None = None,
    ) -> bool:
        """Acquires the lock. Returns `False` if somebody else holds it and the time is over.

        Arguments that are missing are those of `Client.lock`. redis-py's order, with `sleep` first,
        is understood if `sleep` is a float or `blocking` is given. `token` must be `None`.
        """
        self._refuse_token(token)
        settings, limit = self._with(sleep), self._wait(blocking, blocking_timeout)
        request = begin_request()
        self._callbacks.start()
        try:
            acquisition = self._enter_again(request.owner, settings, limit)
            if acquisition is None:
                held = wait(self.name, self._client.acquire, settings, limit)
                acquisition = self._receive(request, held, settings)
            self._holds.add(Hold(acquisition, request, self._place()))
        except LockContendedError:
            return False
        finally:
            self._callbacks.report()
        return True

    def release(self) -> None:
        """Releases the lock. Raises `LockNotOwnedError` if it had been lost.

        If too few nodes answer, that is only logged. The release is repeated in the background.
        """
        acquisition = self._give_up(self._find())
        try:
            if self._leave(acquisition):
                wait(self.name, acquisition.held.release)
        except LockUnavailableError as failure:
            self._log_unconfirmed(failure)
        finally:
            self._callbacks.report()

    def locked(self) -> bool:
        """Whether anybody holds the lock. Asks the nodes."""
        names = self._with(None).names
        self._callbacks.start()
        return any(wait(self.name, self._client.holder, name) is not None for name in names)

    def extend(self, additional_time: float = 0, replace_ttl: bool = False) -> bool:
        """Makes the lock last longer by `additional_time`. Never shortens it.

        With `replace_ttl`, it lasts for `additional_time` from now. If the lock is renewed anyway, only
        checks that it is held.
        """
        extension = self._extension(self._held, additional_time, replace_ttl)
        if extension is not None:
            held, duration = extension
            wait(self.name, held.extend, duration)
        return True

    def reacquire(self) -> bool:
        """Makes the lock last for its `timeout` from now."""
        return self.extend(self._with(None).timeout, replace_ttl=True)

    def __enter__(self) -> Self:
        if not self.acquire():
            raise self._contended(wait(self.name, self._client.occupant, self._with(None)))
        return self._enter_block(sys._getframe(1))

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        hold = self._holds.leave_block(sys._getframe(1), self._place())
        try:
            self._of_block(hold).release()
        except LockError as failure:
            self._release_failed(failure, error)


class Client(BaseClient[Lock]):
    __doc__ = BaseClient.__doc__
    _lock = Lock

    def holder(self, name: Name) -> Holder | None:
        """Returns who holds a lock or leads, if a majority of the nodes names the same one."""
        self._callbacks.start()
        return to_holder(wait(name, self._native.holder, to_bytes(name)))

    def break_lock(self, name: Name) -> bool:
        """Takes a lock away from its holders. Returns whether there were any."""
        self._callbacks.start()
        return bool(wait(name, self._native.break_lock, to_bytes(name)))
