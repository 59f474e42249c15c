"""The locks of redis-py, for programs written for them.

    from redlock_client.redis_py import Lock

    with Lock(redis, "printer", timeout=10):  # or redis.lock("printer", 10, lock_class=Lock)
        ...

They use the same keys, so both can be in use at the same time. As there, a lock with a `timeout`
ends by itself unless it is extended. A lock without one is renewed until it is released.
"""

from collections.abc import Coroutine
from typing import Any

from . import Lock as _Lock
from . import _native, asyncio
from ._holds import Hold
from ._redis import several
from ._settings import Settings
from .base import BaseClient, BaseLock, Name, shared_client, to_bytes
from .errors import LockError, LockNotOwnedError

__all__ = ["AsyncLock", "Lock", "LockError", "LockNotOwnedError"]


class _Local:
    """`lock.local` of redis-py, for reading."""

    def __init__(self, held: _native.Held | None) -> None:
        self._held = held

    @property
    def token(self) -> bytes | None:
        """What identifies the acquisition on the server. It is not the fencing token."""
        return None if self._held is None else self._held.owner.encode()


class _Base(BaseLock):
    """What both kinds of lock have in common."""

    _refuses_its_holder = False

    def __init__(
        self,
        redis: Any,
        name: Name | memoryview,
        timeout: float | None = None,
        sleep: float = 0.1,
        blocking: bool = True,
        blocking_timeout: float | None = None,
        thread_local: bool = True,
        raise_on_release_error: bool = True,
        *,
        best_effort: bool = False,
    ) -> None:
        client = redis
        if not isinstance(redis, BaseClient):
            servers = several(redis)
            # redis-py's own lock has one server, and reads the key with GET.
            client = shared_client(BaseClient, servers, classic=len(servers) == 1, best_effort=best_effort)
        settings = Settings([to_bytes(name)], sleep=sleep, renew=not timeout)
        super().__init__(client, settings, blocking, blocking_timeout, thread_local)
        self.redis = redis
        self.name = name
        self.timeout = timeout
        self.raise_on_release_error = raise_on_release_error

    def _with(self, sleep: float | None) -> Settings:
        sleep = self.sleep if sleep is None else sleep
        if self.timeout:
            return Settings([to_bytes(self.name)], self.timeout, sleep=sleep, renew=False)
        return Settings([to_bytes(self.name)], sleep=sleep)

    @property
    def local(self) -> _Local:
        return _Local(self._held)


class Lock(_Base, _Lock):
    """`redis.lock.Lock`. `redis` is a client or pool of redis-py, a URL, a list of those, or a `Client`."""

    def acquire(  # type: ignore[override]
        self,
        sleep: float | None = None,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: None = None,
    ) -> bool:
        """Acquires the lock. Returns `False` if somebody else holds it and the time is over."""
        return super().acquire(
            blocking=blocking, blocking_timeout=blocking_timeout, sleep=sleep, token=token
        )


class AsyncLock(_Base, asyncio.Lock):
    """`redis.asyncio.lock.Lock`. As there, any task can release what another one has acquired."""

    def _is_open_to_others(self, hold: Hold) -> bool:
        return True

    def acquire(  # type: ignore[override]
        self,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        token: None = None,
        *,
        sleep: float | None = None,
    ) -> Coroutine[Any, Any, bool]:
        """Acquires the lock. Returns `False` if somebody else holds it and the time is over."""
        return super().acquire(blocking, blocking_timeout, sleep, token)
