"""What can go wrong with a lock. All errors are of the class `LockError`.

If redis-py is installed they are also its errors, so `except redis.exceptions.LockError` works.
"""

from typing import TYPE_CHECKING, Any


class _Absent:
    """Stands in for the classes of redis-py."""


if TYPE_CHECKING:
    # Programs are checked without redis-py too.
    _Base = _Absent
    _NotOwned = _Absent
    _Unreachable = _Absent
else:
    try:
        from redis.exceptions import ConnectionError as _Unreachable
        from redis.exceptions import LockError as _Base
        from redis.exceptions import LockNotOwnedError as _NotOwned
    except ImportError:
        _Base = _NotOwned = _Unreachable = _Absent


class LockError(_Base, Exception):
    """The base of all errors of this package. `lock_name` is the name of the lock, if one is meant."""

    def __init__(self, *args: Any, lock_name: Any = None) -> None:
        self.message = args[0] if args else None
        super().__init__(self.message)
        self.args = args
        self.lock_name = lock_name


class LockContendedError(LockError):
    """Somebody else holds the lock, and the time to wait is over."""


class LockNotOwnedError(LockError, _NotOwned):
    """The lock is not held: it was lost, or never acquired. Stop touching the resource."""


class LockUnavailableError(LockError, _Unreachable):
    """Too few nodes answered in time, or accept this client. The text has the cause for each."""


class LockUnsupportedError(LockError):
    """These nodes cannot give such a lock. Semaphores, for example, need Holdfast servers."""


class LockConfigError(LockError, ValueError):
    """A setting or an argument is wrong."""
