"""What a test can do to the locks of `Client(in_memory=True)`."""

from . import _native
from ._callbacks import Callbacks
from ._settings import Name, to_bytes


class Simulator:
    """Made by `Client.simulator`. No call waits, so none needs to be awaited."""

    def __init__(self, native: _native.Simulator, callbacks: Callbacks) -> None:
        self._native = native
        self._callbacks = callbacks

    def occupy(self, name: Name) -> None:
        """Gives the lock to another owner, until `take_away`. Waits with a limit then fail at once."""
        self._native.occupy(to_bytes(name))
        self._callbacks.report()

    def take_away(self, name: Name) -> None:
        """Frees the lock. Its holders have lost it, and notice that at once."""
        self._native.take_away(to_bytes(name))
        self._callbacks.report()

    def advance(self, seconds: float) -> None:
        """Lets time pass, as in a pause of the process: every lock has that much less left, or is lost."""
        self._native.advance(seconds)
        self._callbacks.report()

    def disconnect(self) -> None:
        """Begins an outage of the servers: every request fails, so no lock is renewed."""
        self._native.disconnect()

    def reconnect(self) -> None:
        """Ends the outage. The servers have kept the locks that have not expired."""
        self._native.reconnect()
