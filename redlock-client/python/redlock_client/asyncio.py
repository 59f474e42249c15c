"""The same locks for asyncio. What they say of threads holds for tasks here."""

import asyncio
import sys
from collections.abc import Coroutine, Generator
from types import FrameType, TracebackType
from typing import Any, Self
from weakref import ref

from . import _losses, _native
from ._holds import Hold
from ._owners import Request, begin_request, current_task
from ._settings import Settings
from ._waiting import wait_async
from .base import LOST, BaseClient, BaseLock, Holder, Name, to_bytes, to_holder
from .ending import AsyncEnding
from .errors import LockContendedError, LockError, LockNotOwnedError, LockUnavailableError

__all__ = ["AsyncEnding", "Client", "Lock"]


class Answer(int):
    """A truth value that is known at once. It can also be awaited, as in redis-py."""

    def __await__(self) -> Generator[None, None, bool]:
        yield from ()
        return bool(self)


class _Interruption:
    """Cancels the task of an `async with` block when its lock is lost."""

    def __init__(self, task: asyncio.Task[Any], hold: Hold) -> None:
        self.task = ref(task)
        self.hold = hold
        self.timer: asyncio.TimerHandle | None = None
        self.has_cancelled = False
        # Code that cleans up after a cancellation can take locks too.
        self.earlier_cancellations = task.cancelling()

    def cancel_at_loss(self) -> None:
        """Cancels the task as soon as the lock is lost, unless `timer` is cancelled first."""
        remaining, task = self.hold.acquisition.held.remaining(), self.task()
        if task is not None:
            self.timer = task.get_loop().call_later(min(remaining, _losses.INTERVAL), self._check)

    def _check(self) -> None:
        task = self.task()
        if self.hold.is_released:
            return
        if not self.hold.acquisition.is_over():
            self.cancel_at_loss()
        elif task is not None:
            _losses.settle(self.hold.acquisition)
            self.has_cancelled = task.cancel()

    def end(self) -> bool:
        """Returns whether the loss of the lock is the only reason why the task was cancelled."""
        if self.timer is not None:
            self.timer.cancel()
        task = self.task()
        if not self.has_cancelled or task is None:
            return False
        self.has_cancelled = False
        return task.uncancel() <= self.earlier_cancellations


class Lock(BaseLock):
    """A lock with the interface of `redis.asyncio.lock.Lock`; see `redlock_client.Lock`.

    What `acquire` takes belongs to the calling task, also if another task awaits that, as in
    `asyncio.wait_for(lock.acquire(), 5)`. If the task ends without a release, the lock stays held,
    and any task can use and release it.

    If the lock is lost inside `async with`, the block is cancelled and raises `LockNotOwnedError`.
    """

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self._interruptions: dict[Hold, _Interruption] = {}

    def _place(self) -> object:
        return current_task()

    def _is_open_to_others(self, hold: Hold) -> bool:
        return not self.thread_local or hold.is_left()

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
        caller = current_task()
        return self._acquire(caller, None if caller is None else begin_request(), self._with(sleep), wait)

    async def _acquire(
        self, caller: asyncio.Task[Any] | None, request: Request | None, settings: Settings, wait: float | None
    ) -> bool:
        caller, request = caller or current_task(), request or begin_request()
        self._callbacks.start()
        try:
            acquisition = None
            # If another task awaits this, the caller goes on, and may release its lock meanwhile.
            if caller is current_task() or settings.reentrant:
                acquisition = self._enter_again(request.owner, settings, wait)
            if acquisition is None:
                held = await wait_async(self.name, self._client.acquire, settings, wait)
                acquisition = self._receive(request, held, settings)
            self._holds.add(Hold(acquisition, request, caller))
        except LockContendedError:
            return False
        finally:
            self._callbacks.report()
        return True

    def release(self) -> Coroutine[Any, Any, None]:
        """Releases the lock; see `redlock_client.Lock.release`."""
        return self._release(self._find())

    async def _release(self, hold: Hold | None) -> None:
        # The task that has acquired the lock may have ended since the call.
        acquisition = self._give_up(hold or self._find())
        try:
            if self._leave(acquisition):
                await wait_async(self.name, acquisition.held.release)
        except LockUnavailableError as failure:
            self._log_unconfirmed(failure)
        finally:
            self._callbacks.report()

    async def locked(self) -> bool:
        """Whether anybody holds the lock. Asks the nodes."""
        self._callbacks.start()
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

    async def __aenter__(self) -> Self:
        frame = sys._getframe(1)
        if not await self.acquire():
            raise self._contended(await wait_async(self.name, self._client.occupant, self._with(None)))
        return self._enter_block(frame)

    def _enter_block(self, frame: FrameType) -> Self:
        lock, task = super()._enter_block(frame), current_task()
        if lock._block is not None and task is not None and self.raise_on_release_error:
            interruption = self._interruptions[lock._block] = _Interruption(task, lock._block)
            interruption.cancel_at_loss()
        return lock

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        hold = self._holds.leave_block(sys._getframe(1), self._place())
        interruption = None if hold is None else self._interruptions.pop(hold, None)
        is_interrupted = interruption is not None and interruption.end()
        try:
            await self._of_block(hold).release()
        except LockError as failure:
            self._release_failed(failure, error)
        if is_interrupted and isinstance(error, asyncio.CancelledError):
            raise LockNotOwnedError(LOST, lock_name=self.name) from error


class Client(BaseClient[Lock]):
    __doc__ = BaseClient.__doc__
    _lock = Lock

    async def holder(self, name: Name) -> Holder | None:
        """Returns who holds a lock or leads, if a majority of the nodes names the same one."""
        self._callbacks.start()
        return to_holder(await wait_async(name, self._native.holder, to_bytes(name)))

    async def break_lock(self, name: Name) -> bool:
        """Takes a lock away from its holders. Returns whether there were any."""
        self._callbacks.start()
        return bool(await wait_async(name, self._native.break_lock, to_bytes(name)))
