"""What to lock, and how."""

from dataclasses import dataclass

TIMEOUT = 10.0
"""After how many seconds a lock ends if its process dies, unless the caller says otherwise."""


@dataclass(frozen=True)
class Settings:
    """The settings of one acquisition. The binding reads these attributes."""

    names: list[bytes]
    timeout: float = TIMEOUT
    shared: bool = False
    permits: tuple[int, int] | None = None
    value: bytes = b""
    fenced: bool = False
    max_hold: float | None = None
    sleep: float = 0.1
    renew: bool = True
    at_least: float = 0.0
    reentrant: bool = False
