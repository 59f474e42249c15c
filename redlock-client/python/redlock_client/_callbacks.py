"""Runs a client's callbacks: the one for events, and the providers of credentials.

The binding never calls Python, so a thread asks it what is due. It runs only for a client with callbacks.
"""

import _thread
import logging
import os
import threading
import time
from collections.abc import Callable, Mapping
from contextlib import suppress
from contextvars import copy_context
from typing import Literal, NamedTuple
from weakref import ref

from . import _native
from ._redis import Provider

INTERVAL = 0.02
"""How often the thread asks, in seconds. A new connection waits that long for its credentials."""


class LockEvent(NamedTuple):
    """What `on_event` is told."""

    kind: Literal["acquired", "failed", "cancelled", "released", "lost"]
    """Each wait ends with one of the first three, and each acquired lock with one of the last two."""
    name: str
    """The resource without the `key_prefix`. Commas separate several."""
    wait: float
    """For how many seconds the caller waited."""
    hold: float
    """For how many seconds it held the lock, if that has ended; otherwise 0."""
    error: str | None
    """Why the wait has failed."""


class Callbacks:
    def __init__(
        self,
        native: _native.Client,
        on_event: Callable[[LockEvent], object] | None,
        providers: Mapping[int, Provider],
    ) -> None:
        self._native = native
        self._on_event = on_event
        self._providers = providers
        self._creator_context = copy_context()
        self._caller_context = self._creator_context
        self._process: int | None = None
        self._reporting = threading.RLock()

    def start(self) -> None:
        """Makes sure that the thread runs, also in a forked child."""
        if self._providers:
            self._caller_context = copy_context()
        if (self._on_event is None and not self._providers) or self._process == os.getpid():
            return
        self._process = os.getpid()
        # The parent's thread may have held this at the fork.
        self._reporting = threading.RLock()
        # No thread can start while the interpreter ends.
        with suppress(RuntimeError):
            _thread.start_new_thread(_run, (ref(self),))

    def report(self) -> None:
        """Passes on the events up to now, in their order."""
        if self._on_event is None or self._process != os.getpid():
            return
        with self._reporting:
            for fields in self._native.take_events():
                try:
                    self._on_event(LockEvent(*fields))
                except Exception:
                    logging.getLogger("redlock_client").exception("on_event has failed")

    def give_credentials(self) -> None:
        for node in self._native.nodes_without_credentials():
            try:
                self._native.give_credentials(node, *self._creator_context.copy().run(self._login, node))
            except Exception as error:
                self._native.deny_credentials(node, f"{type(error).__name__}: {error}")

    def _login(self, node: int) -> tuple[str | None, str]:
        """A provider may read context variables, which either the client's creator or its latest caller has."""
        for variable, value in self._caller_context.items():
            variable.set(value)
        return self._providers[node].login()


def _run(client: Callable[[], Callbacks | None]) -> None:
    while (callbacks := client()) is not None:
        callbacks.give_credentials()
        callbacks.report()
        # The thread ends with the client, so it must not keep that alive.
        del callbacks
        time.sleep(INTERVAL)
