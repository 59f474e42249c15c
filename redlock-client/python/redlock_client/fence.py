"""A value that refuses former holders of its lock."""


from .errors import LockError


class StaleTokenError(LockError):
    """A later holder has accessed the value. Acquire the lock again, and begin with a new read."""


class Fenced[T]:
    """A value that remembers the greatest token it was accessed with, and refuses smaller ones.

    Reads need the token too. Otherwise a holder that is paused between its read and its write can
    undo what its successor has read meanwhile. To store the value, store `newest` beside it.
    """

    def __init__(self, value: T, newest: int = 0) -> None:
        self._value = value
        self.newest = newest

    def _check(self, token: int | None) -> None:
        if token is None:
            raise StaleTokenError("the lock has no fencing token: acquire it with fenced=True")
        if token < self.newest:
            raise StaleTokenError(f"token {token} is too old: {self.newest} has accessed the value")
        self.newest = token

    def read(self, token: int | None) -> T:
        self._check(token)
        return self._value

    def write(self, token: int | None, value: T) -> None:
        self._check(token)
        self._value = value
