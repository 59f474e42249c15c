"""Distributed locks with fencing tokens, over Holdfast, Redis or Valkey servers.

    from redlock_client import Client

    client = Client(["redis://a", "redis://b", "redis://c"])
    with client.lock("orders:42") as lock:
        print("at work under token", lock.token)

`redlock_client.asyncio` has the same for asyncio.
"""

import functools
import threading
from collections.abc import Callable
from contextlib import suppress
from types import SimpleNamespace, TracebackType
from typing import Any, cast

from ._acquisitions import Acquisition, current_owner
from ._waiting import wait
from .base import HELD_BY_ANOTHER, BaseClient, BaseLock, Holder, Name, to_bytes, to_holder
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

__all__ = [
    "Client",
    "Ending",
    "Fenced",
    "Holder",
    "Lock",
    "LockConfigError",
    "LockContendedError",
    "LockError",
    "LockNotOwnedError",
    "LockUnavailableError",
    "LockUnsupportedError",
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

    Each thread that acquires it is an owner of its own, unless `thread_local` is false. While it is
    held, it is renewed in the background. It ends `timeout` seconds after this process dies or
    loses the nodes.
    """

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._local: Any = threading.local() if self.thread_local else SimpleNamespace()

    @property
    def _holds(self) -> list[Acquisition]:
        """What the caller has acquired and not released. Several, if readers share this object."""
        return cast(list[Acquisition], self._local.__dict__.setdefault("holds", []))

    @property
    def _acquisition(self) -> Acquisition | None:
        holds = self._holds
        return holds[-1] if holds else None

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
        if self._refuses_its_holder and self.thread_local and not settings.reentrant and self.owned():
            message = "this thread already holds the lock, and would wait for itself: pass reentrant=True"
            raise LockError(message, lock_name=self.name)
        owner = current_owner()
        acquisition = self._enter_again(owner, settings, limit)
        if acquisition is None:
            try:
                held = wait(self.name, self._client.acquire, settings, limit)
            except LockContendedError:
                return False
            acquisition = self._receive(owner, held, settings)
        holds = self._holds
        for lost in [one for one in holds if one.is_over()]:
            with suppress(ValueError):
                holds.remove(lost)
        holds.append(acquisition)
        return True

    def release(self) -> None:
        """Releases the lock. Raises `LockNotOwnedError` if it had been lost.

        If too few nodes answer, that is only logged. The release is repeated in the background.
        """
        try:
            acquisition = self._holds.pop()
        except IndexError:
            message = "this thread does not hold the lock"
            raise LockNotOwnedError(message, lock_name=self.name) from None
        try:
            if self._leave(acquisition):
                wait(self.name, acquisition.held.release)
        except LockUnavailableError as failure:
            self._log_unconfirmed(failure)

    def locked(self) -> bool:
        """Whether anybody holds the lock. Asks the nodes."""
        names = self._with(None).names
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

    def __enter__(self) -> Lock:
        if not self.acquire():
            raise LockContendedError(HELD_BY_ANOTHER, lock_name=self.name)
        self._watch()
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        try:
            self.release()
        except LockError as failure:
            self._release_failed(failure, error)


class Client(BaseClient[Lock]):
    __doc__ = BaseClient.__doc__
    _lock = Lock

    def holder(self, name: Name) -> Holder | None:
        """Returns who holds a lock or leads, if a majority of the nodes names the same one."""
        return to_holder(wait(name, self._native.holder, to_bytes(name)))

    def break_lock(self, name: Name) -> bool:
        """Takes a lock away from its holders. Returns whether there were any."""
        return bool(wait(name, self._native.break_lock, to_bytes(name)))
