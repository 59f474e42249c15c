"""Waits for calls of the binding: in a thread, in a task of asyncio, or in a greenlet.

The binding never calls Python. It makes a socket readable, which an event loop watches.
"""

import asyncio
import itertools
import logging
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from socket import AF_INET, SOCK_DGRAM, fromfd
from typing import Any

from . import _native, errors

Wake = Callable[[], object]
"""Resumes a task or greenlet."""

Watch = Callable[[Any, int, Wake], Callable[[], object]]
"""Makes an event loop call a function whenever a socket is readable. Returns what ends that."""


class _Waiters:
    """The tasks or greenlets of one event loop that wait for calls. They share one socket."""

    def __init__(self, loop: object, watch: Watch) -> None:
        self.inbox = _native.Inbox()
        self.wakes: dict[int, Wake] = {}
        self.watch = watch
        self.unwatch = watch(loop, self.inbox.fileno(), self._wake)

    def _wake(self) -> None:
        for ticket in self.inbox.take():
            if ticket in self.wakes:
                self.wakes[ticket]()


# Only loops with a waiter are here, so nothing is left of a loop that has ended.
_loops: dict[object, _Waiters] = {}
_tickets = itertools.count()


@contextmanager
def _waiting(loop: object, watch: Watch, wake: Wake) -> Iterator[tuple[_native.Inbox, int]]:
    """Gives the arguments for `Call.poll` that lead to a call of `wake`."""
    waiters = _loops.get(loop)
    if waiters is None:
        waiters = _loops[loop] = _Waiters(loop, watch)
    ticket = next(_tickets)
    waiters.wakes[ticket] = wake
    try:
        yield waiters.inbox, ticket
    finally:
        del waiters.wakes[ticket]
        if not waiters.wakes and _loops.get(loop) is waiters:
            del _loops[loop]
            waiters.unwatch()


def _watch_asyncio(loop: Any, socket: int, readable: Wake) -> Callable[[], object]:
    loop.add_reader(socket, readable)
    return lambda: loop.remove_reader(socket)


def _watch_gevent(hub: Any, socket: int, readable: Wake) -> Callable[[], object]:
    watcher = hub.loop.io(socket, 1)  # 1: for reading
    watcher.start(readable)
    return lambda: (watcher.stop(), watcher.close())


def _watch_eventlet(hub: Any, socket: int, readable: Wake) -> Callable[[], object]:
    listener = hub.add(hub.READ, socket, lambda _: readable(), lambda _: None, lambda: None)
    return lambda: hub.remove(listener)


def _cooperative() -> tuple[object, Watch, Any] | None:
    """The event loop, its `Watch` and a semaphore of 0, if other greenlets must run meanwhile."""
    gevent = sys.modules.get("gevent")
    if gevent is not None:
        monkey = sys.modules.get("gevent.monkey")
        patched = monkey is not None and monkey.is_module_patched("socket")
        # The main greenlet is no `Greenlet`, but has a hub once it has spawned one.
        if patched or sys.modules["gevent._hub_local"].get_hub_if_exists() is not None:
            hub = gevent.get_hub()
            # A callback of the loop cannot yield to it.
            if gevent.getcurrent() is not hub:
                return hub, _watch_gevent, __import__("gevent.lock").lock.Semaphore(0)
    eventlet = sys.modules.get("eventlet")
    if eventlet is not None and eventlet.patcher.is_monkey_patched("socket"):
        hub = eventlet.hubs.get_hub()
        if eventlet.getcurrent() is not hub.greenlet:
            return hub, _watch_eventlet, eventlet.Semaphore(0)
    return None


def translate(failure: _native.Failure, name: object = None) -> errors.LockError:
    """The error of this package for one of the binding. `name` is that of the lock."""
    kind, message = failure.args
    error: errors.LockError = getattr(errors, kind)(message, lock_name=name)
    return error


def _logging_warnings(step: Callable[..., Any], *args: object) -> Any:
    """Returns `step(*args)`. The binding must not call Python, so it raises what it wants logged."""
    while True:
        try:
            return step(*args)
        except _native.StillWaiting as warning:
            logging.getLogger("redlock_client").warning("%s", warning)


def _finish(call: _native.Call) -> None:
    """Ends the call. A traceback could keep it alive, and with it a lock that nobody has received."""
    call.cancel()
    while (warning := call.take_warning()) is not None:
        logging.getLogger("redlock_client").warning("%s", warning)


def wait(name: object, start: Callable[..., _native.Call], *args: object) -> Any:
    """Returns the result of `start(*args)`. Other threads and greenlets run meanwhile."""
    try:
        call = start(*args)
        try:
            cooperative = _cooperative()
            if cooperative is None:
                return _logging_warnings(call.wait)
            hub, watch, woken = cooperative
            with _waiting(hub, watch, woken.release) as place:
                while (result := _logging_warnings(call.poll, *place)) is None:
                    woken.acquire()
                return result[0]
        finally:
            _finish(call)
    except _native.Failure as failure:
        raise translate(failure, name) from None


async def _wait_in_proactor(loop: asyncio.AbstractEventLoop, call: _native.Call) -> Any:
    """The default loop of Windows cannot watch a socket, so each call reads from one of its own."""
    inbox = _native.Inbox()
    with fromfd(inbox.fileno(), AF_INET, SOCK_DGRAM) as socket:
        socket.setblocking(False)
        while (result := _logging_warnings(call.poll, inbox, 0)) is None:
            await loop.sock_recv(socket, 1)
            inbox.take()
        return result[0]


async def wait_async(name: object, start: Callable[..., _native.Call], *args: object) -> Any:
    """Returns the result of `start(*args)`. Other tasks run meanwhile."""
    try:
        call = start(*args)
        try:
            loop = asyncio.get_running_loop()
            if sys.platform == "win32" and isinstance(loop, asyncio.ProactorEventLoop):
                return await _wait_in_proactor(loop, call)
            woken = asyncio.Event()
            with _waiting(loop, _watch_asyncio, woken.set) as place:
                while (result := _logging_warnings(call.poll, *place)) is None:
                    await woken.wait()
                    woken.clear()
                return result[0]
        finally:
            _finish(call)
    except _native.Failure as failure:
        raise translate(failure, name) from None


def _leave_parent() -> None:
    """Lets go of the parent's connections and waits, in a forked child."""
    for socket in _native.take_inherited_sockets():
        with suppress(OSError):
            _close(socket)
    for waiters in _loops.values():
        # Only gevent gives the child an event loop of its own. The others share the parent's.
        if waiters.watch is _watch_gevent:
            waiters.unwatch()
    _loops.clear()


if sys.platform != "win32":
    # gevent replaces `os.close` by a function that can leave the work to its event loop.
    _close: Callable[[int], None] = sys.modules["posix"].close
    os.register_at_fork(after_in_child=_leave_parent)
