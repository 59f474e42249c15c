"""The same locks for asyncio. Each task that calls `acquire` is an owner of its own."""

import asyncio
from collections.abc import Coroutine, Generator
from types import TracebackType
from typing import Any
from weakref import ref

from . import _losses, _native
from ._acquisitions import Acquisition
from ._settings import Settings
from ._waiting import wait_async
from .base import (
    HELD_BY_ANOTHER,
    LOST,
    BaseClient,
    BaseLock,
    Holder,
    Name,
    to_bytes,
    to_holder,
)
from .ending import AsyncEnding
from .errors import LockContendedError, LockError, LockNotOwnedError, LockUnavailableError

__all__ = ["AsyncEnding", "Client", "Lock"]


class Answer(int):
    """A truth value that is known at once. It can also be awaited, as in redis-py."""

    def __await__(self) -> Generator[None, None, bool]:
        yield from ()
        return bool(self)


class Hold:
    """An acquired lock, and the task that it belongs to."""

    def __init__(self, task: asyncio.Task[Any], acquisition: Acquisition) -> None:
        self.task = ref(task)
        self.acquisition = acquisition
        self.timer: asyncio.TimerHandle | None = None
        self.has_cancelled = False
        # Code that cleans up after a cancellation can take locks too.
        self.earlier_cancellations = task.cancelling()

    def cancel_at_loss(self) -> None:
        """Cancels the task as soon as the lock is lost, unless `timer` is cancelled first."""
        remaining, task = self.acquisition.held.remaining(), self.task()
        if task is not None:
            self.timer = task.get_loop().call_later(min(remaining, _losses.INTERVAL), self._check)

    def _check(self) -> None:
        task = self.task()
        if not self.acquisition.is_over():
            self.cancel_at_loss()
        elif task is not None:
            _losses.settle(self.acquisition)
            self.has_cancelled = task.cancel()

    def take_back_cancellation(self) -> bool:
        """Returns whether the loss of the lock is the only reason why the task was cancelled."""
        task = self.task()
        if not self.has_cancelled or task is None:
            return False
        self.has_cancelled = False
        return task.uncancel() <= self.earlier_cancellations

    def is_left(self) -> bool:
        """Whether the task has ended without a release."""
        task = self.task()
        return task is None or task.done()


def _caller() -> asyncio.Task[Any] | None:
    try:
        return asyncio.current_task()
    except RuntimeError:
        # No event loop is running yet, as in `asyncio.run(lock.acquire())`.
        return None


class Lock(BaseLock):
    """A lock with the interface of `redis.asyncio.lock.Lock`; see `redlock_client.Lock`.

    It belongs to the task that calls `acquire`, also if another task awaits that, as in
    `asyncio.wait_for(lock.acquire(), 5)`. If the task ends without a release, the lock stays held,
    and any task can use and release it.

    If the lock is lost inside `async with`, the block is cancelled and raises `LockNotOwnedError`.
    """

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._holds: list[Hold] = []

    def _is_open_to_others(self) -> bool:
        """Whether any task can use and release what another one has acquired."""
        return not self.thread_local

    def _find(self, caller: asyncio.Task[Any] | None) -> Hold | None:
        own = [hold for hold in self._holds if hold.task() is caller and caller is not None]
        if own:
            return own[-1]
        free = [hold for hold in self._holds if self._is_open_to_others() or hold.is_left()]
        return free[-1] if free else None

    @property
    def _acquisition(self) -> Acquisition | None:
        hold = self._find(_caller())
        return None if hold is None else hold.acquisition

    def owned(self) -> Answer:
        """Whether the caller holds the lock. Need not be awaited."""
        return Answer(self.remaining > 0)

    def ending(self, margin: float) -> AsyncEnding:
        """An event that is set when the lock is about to end; see `redlock_client.Lock.ending`."""
        return AsyncEnding(self.name, self._held, margin)

    # What depends on the caller is no `async def`: its body could run in another task.

    def acquire(
        self,
        blocking: bool | None = None,
        blocking_timeout: float | None = None,
        sleep: float | None = None,
        token: None = None,
    ) -> Coroutine[Any, Any, bool]:
        """Acquires the lock. Returns `False` if somebody else holds it and the time is over."""
        # redis-py has its `token` in the third place.
        self._refuse_token(sleep if isinstance(sleep, (str, bytes)) else token)
        wait = self._wait(blocking, blocking_timeout)
        return self._acquire(_caller(), self._with(sleep), wait)

    async def _acquire(
        self, caller: asyncio.Task[Any] | None, settings: Settings, wait: float | None
    ) -> bool:
        owner = caller or asyncio.current_task()
        assert owner is not None, "a coroutine of asyncio runs in a task"
        acquisition = None
        # If another task awaits this, the owner goes on, and may release its lock meanwhile.
        if owner is asyncio.current_task() or settings.reentrant:
            is_inside = any(hold.task() is owner and not hold.acquisition.is_over() for hold in self._holds)
            if is_inside and self._refuses_its_holder and self.thread_local and not settings.reentrant:
                message = "this task already holds the lock, and would wait for itself: pass reentrant=True"
                raise LockError(message, lock_name=self.name)
            acquisition = self._enter_again(owner, settings, wait)
        if acquisition is None:
            try:
                held = await wait_async(self.name, self._client.acquire, settings, wait)
            except LockContendedError:
                return False
            acquisition = self._receive(owner, held, settings)
        # Other tasks that have lost the lock must hear of it from their own release.
        self._holds = [
            hold
            for hold in self._holds
            if not hold.acquisition.is_over() or hold.timer or not (hold.is_left() or hold.task() is owner)
        ]
        self._holds.append(Hold(owner, acquisition))
        return True

    def release(self) -> Coroutine[Any, Any, None]:
        """Releases the lock; see `redlock_client.Lock.release`."""
        return self._release(_caller())

    async def _release(self, caller: asyncio.Task[Any] | None) -> None:
        hold = self._find(caller or asyncio.current_task())
        if hold is None:
            raise LockNotOwnedError("this task does not hold the lock", lock_name=self.name)
        self._holds.remove(hold)
        if hold.timer is not None:
            hold.timer.cancel()
        try:
            if self._leave(hold.acquisition):
                await wait_async(self.name, hold.acquisition.held.release)
        except LockUnavailableError as failure:
            self._log_unconfirmed(failure)

    async def locked(self) -> bool:
        """Whether anybody holds the lock. Asks the nodes."""
        for name in self._with(None).names:
            if await wait_async(self.name, self._client.holder, name) is not None:
                return True
        return False

    def extend(
        self, additional_time: float = 0, replace_ttl: bool = False
    ) -> Coroutine[Any, Any, bool]:
        """Makes the lock last longer; see `redlock_client.Lock.extend`."""
        return self._extend(self._held, additional_time, replace_ttl)

    async def _extend(
        self, held: _native.Held | None, additional_time: float, replace_ttl: bool
    ) -> bool:
        extension = self._extension(held, additional_time, replace_ttl)
        if extension is not None:
            held, duration = extension
            await wait_async(self.name, held.extend, duration)
        return True

    def reacquire(self) -> Coroutine[Any, Any, bool]:
        """Makes the lock last for its `timeout` from now."""
        return self.extend(self._with(None).timeout, replace_ttl=True)

    async def __aenter__(self) -> Lock:
        if not await self.acquire():
            raise LockContendedError(HELD_BY_ANOTHER, lock_name=self.name)
        self._watch()
        return self

    def _watch(self) -> None:
        super()._watch()
        hold = self._find(_caller())
        if hold is not None and self.raise_on_release_error:
            hold.cancel_at_loss()

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        hold = self._find(_caller())
        is_interrupted = hold is not None and hold.take_back_cancellation()
        try:
            await self.release()
        except LockError as failure:
            self._release_failed(failure, error)
        if is_interrupted and isinstance(error, asyncio.CancelledError):
            raise LockNotOwnedError(LOST, lock_name=self.name) from error


class Client(BaseClient[Lock]):
    __doc__ = BaseClient.__doc__
    _lock = Lock

    async def holder(self, name: Name) -> Holder | None:
        """Returns who holds a lock or leads, if a majority of the nodes names the same one."""
        return to_holder(await wait_async(name, self._native.holder, to_bytes(name)))

    async def break_lock(self, name: Name) -> bool:
        """Takes a lock away from its holders. Returns whether there were any."""
        return bool(await wait_async(name, self._native.break_lock, to_bytes(name)))
