"""The interface of `Redlock` in the package `pottery`, for programs written for it.

    from redlock_client.pottery import Redlock

    with Redlock(key="printer", masters={redis}):
        ...

It uses the same keys, so both can be in use at the same time. As there, a lock ends by itself after
`auto_release_time` seconds, unless it is extended.
"""

import os
import sys
from collections.abc import Callable, Iterable
from types import TracebackType
from typing import Any

from . import Client, Lock, asyncio
from ._decorators import under_lock
from ._redis import node_of, several
from ._waiting import wait, wait_async
from .base import SHARED_NODE_TIMEOUT, shared_client
from .errors import LockContendedError, LockError, LockNotOwnedError, LockUnavailableError

__all__ = [
    "AIORedlock",
    "ExtendUnlockedLock",
    "QuorumIsImpossible",
    "QuorumNotAchieved",
    "Redlock",
    "ReleaseUnlockedLock",
    "TooManyExtensions",
    "synchronize",
    "url_of",
]

KEY_PREFIX = "redlock:"
NODE_TIMEOUT = SHARED_NODE_TIMEOUT
"""How long to wait for one server, in seconds. It is pottery's own default."""

FAILURES = (LockNotOwnedError, LockUnavailableError)


def _raises(blocking: bool, limit: float | None, wanted: bool | None) -> bool | None:
    """A wait without a limit must never return `False`, because programs do not check its result."""
    return True if blocking and limit is None else wanted


class QuorumNotAchieved(LockContendedError, RuntimeError):
    """Somebody else holds the lock, and the time to wait is over."""


class QuorumIsImpossible(LockUnavailableError, RuntimeError):
    """Too few servers answered. Raised with `raise_on_redis_errors=True`, or instead of waiting for ever."""


class TooManyExtensions(LockError, RuntimeError):
    """The lock has been extended `num_extensions` times."""


class ExtendUnlockedLock(LockNotOwnedError, RuntimeError):
    """The lock is not held, so it cannot be extended."""


class ReleaseUnlockedLock(LockNotOwnedError, RuntimeError):
    """The lock is not held, so it cannot be released."""


def url_of(master: Any) -> str:
    """The URL of a server, given as such or as a client of redis-py. It lacks TLS settings and providers."""
    return node_of(master).url


class _Base:
    """The settings, and what both kinds of lock decide alike."""

    _kind: Callable[..., Any]

    def __init__(
        self,
        *,
        key: str,
        masters: Iterable[Any] = frozenset(),
        raise_on_redis_errors: bool = False,
        auto_release_time: float = 10,
        num_extensions: int = 3,
        context_manager_blocking: bool = True,
        context_manager_timeout: float = -1,
        best_effort: bool = False,
    ) -> None:
        self._check(context_manager_blocking, context_manager_timeout)
        self.key = KEY_PREFIX + key
        self.raise_on_redis_errors = raise_on_redis_errors
        self.auto_release_time = auto_release_time
        self.num_extensions = num_extensions
        self.context_manager_blocking = context_manager_blocking
        self.context_manager_timeout = context_manager_timeout
        servers = several(masters) or os.environ.get("REDIS_URL", "redis://localhost:6379/0")
        # pottery reads the key with GET.
        client = shared_client(self._kind, servers, key_prefix=KEY_PREFIX, classic=True, best_effort=best_effort)
        self._lock = client.lock(key, auto_release_time, thread_local=False, renew=False)
        self._extensions = 0

    @staticmethod
    def _check(blocking: bool, timeout: float) -> float | None:
        """How long to wait; `None` has no limit."""
        if not blocking and timeout != -1:
            raise ValueError("can't specify a timeout for a non-blocking call")
        return None if timeout == -1 else timeout

    def _acquired(self, result: bool | LockError, raises: bool | None) -> bool:
        if isinstance(result, LockError):
            self._check_servers(result, raises)
            return False
        if result:
            self._extensions = 0
        return result

    def _check_servers(self, error: LockError, raises: bool | None) -> None:
        """Raises an exception if servers are at fault and the caller wants to know that."""
        wanted = self.raise_on_redis_errors if raises is None else raises
        if wanted and isinstance(error, LockUnavailableError):
            raise QuorumIsImpossible(str(error)) from error

    def _count_extension(self) -> None:
        if self._extensions >= self.num_extensions:
            raise TooManyExtensions(f"the lock has been extended {self.num_extensions} times")
        self._extensions += 1

    def __repr__(self) -> str:
        return f"<{type(self).__qualname__} key={self.key}>"


class Redlock(_Base):
    """`pottery.Redlock`. `masters` are clients of redis-py, or URLs."""

    _kind = Client
    _lock: Lock

    def acquire(
        self,
        *,
        blocking: bool = True,
        timeout: float = -1,
        raise_on_redis_errors: bool | None = None,
    ) -> bool:
        """Acquires the lock. Returns `False` if somebody else holds it and the time is over."""
        limit = self._check(blocking, timeout)
        result: bool | LockError
        try:
            result = self._lock.acquire(blocking, limit)
        except LockUnavailableError as error:
            result = error
        return self._acquired(result, _raises(blocking, limit, raise_on_redis_errors))

    def locked(self, *, raise_on_redis_errors: bool | None = None) -> float:
        """For how many more seconds this object holds the lock; 0 if it does not. Asks no server."""
        return self._lock.remaining

    def extend(self, *, raise_on_redis_errors: bool | None = None) -> None:
        """Makes the lock last for another `auto_release_time`."""
        self._count_extension()
        try:
            self._lock.reacquire()
        except FAILURES as error:
            self._check_servers(error, raise_on_redis_errors)
            raise ExtendUnlockedLock(str(error)) from error

    def release(self, *, raise_on_redis_errors: bool | None = None) -> None:
        """Releases the lock. If too few servers answer, that is only logged."""
        try:
            self._lock.release()
        except LockNotOwnedError as error:
            raise ReleaseUnlockedLock(str(error)) from error

    def __enter__(self) -> Redlock:
        blocking, timeout = self.context_manager_blocking, self.context_manager_timeout
        if not self.acquire(blocking=blocking, timeout=timeout):
            occupant = wait(self.key, self._lock._client.occupant, self._lock._with(None))
            raise QuorumNotAchieved(f"{self.key} could not be locked{occupant}")
        self._lock._enter_block(sys._getframe(1))
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        hold = self._lock._holds.leave_block(sys._getframe(1), self._lock._place())
        try:
            self._lock._of_block(hold).release()
        except LockNotOwnedError as lost:
            raise ReleaseUnlockedLock(str(lost)) from lost


class AIORedlock(_Base):
    """`pottery.AIORedlock`. `masters` are clients of redis-py, or URLs."""

    _kind = asyncio.Client
    _lock: asyncio.Lock

    async def acquire(
        self,
        *,
        blocking: bool = True,
        timeout: float = -1,
        raise_on_redis_errors: bool | None = None,
    ) -> bool:
        """Acquires the lock. Returns `False` if somebody else holds it and the time is over."""
        limit = self._check(blocking, timeout)
        result: bool | LockError
        try:
            result = await self._lock.acquire(blocking, limit)
        except LockUnavailableError as error:
            result = error
        return self._acquired(result, _raises(blocking, limit, raise_on_redis_errors))

    async def locked(self, *, raise_on_redis_errors: bool | None = None) -> float:
        """For how many more seconds this object holds the lock; 0 if it does not. Asks no server."""
        return self._lock.remaining

    async def extend(self, *, raise_on_redis_errors: bool | None = None) -> None:
        """Makes the lock last for another `auto_release_time`."""
        self._count_extension()
        try:
            await self._lock.reacquire()
        except FAILURES as error:
            self._check_servers(error, raise_on_redis_errors)
            raise ExtendUnlockedLock(str(error)) from error

    async def release(self, *, raise_on_redis_errors: bool | None = None) -> None:
        """Releases the lock. If too few servers answer, that is only logged."""
        try:
            await self._lock.release()
        except LockNotOwnedError as error:
            raise ReleaseUnlockedLock(str(error)) from error

    async def __aenter__(self) -> AIORedlock:
        blocking, timeout = self.context_manager_blocking, self.context_manager_timeout
        if not await self.acquire(blocking=blocking, timeout=timeout):
            occupant = await wait_async(self.key, self._lock._client.occupant, self._lock._with(None))
            raise QuorumNotAchieved(f"{self.key} could not be locked{occupant}")
        self._lock._enter_block(sys._getframe(1))
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        try:
            await self._lock.__aexit__(kind, error, traceback)
        except LockNotOwnedError as lost:
            raise ReleaseUnlockedLock(str(lost)) from lost


def synchronize[F: Callable[..., Any]](
    *,
    key: str,
    masters: Iterable[Any] = frozenset(),
    raise_on_redis_errors: bool = False,
    auto_release_time: float = 10,
    blocking: bool = True,
    timeout: float = -1,
    best_effort: bool = False,
) -> Callable[[F], F]:
    """Lets only one thread or task of all machines run the decorated function at a time."""
    options: Any = {
        "key": key,
        # An iterator would be empty at the second call, which means the default server.
        "masters": several(masters),
        "raise_on_redis_errors": raise_on_redis_errors,
        "auto_release_time": auto_release_time,
        "context_manager_blocking": blocking,
        "context_manager_timeout": timeout,
        "best_effort": best_effort,
    }
    return lambda function: under_lock(
        function, lambda *_, **__: Redlock(**options), lambda *_, **__: AIORedlock(**options)
    )
