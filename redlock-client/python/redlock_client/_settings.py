"""What to lock, where, and how."""

from dataclasses import dataclass

from ._redis import Tls

Name = str | bytes

TIMEOUT = 10.0
"""After how many seconds a lock ends if its process dies, unless the caller says otherwise."""


def to_bytes(text: Name | memoryview) -> bytes:
    if isinstance(text, memoryview):
        return text.tobytes()
    return text.encode() if isinstance(text, str) else text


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


@dataclass(frozen=True, kw_only=True, repr=False)
class ClientSettings:
    """The settings of one client. The binding reads these attributes."""

    nodes: list[str]
    with_provider: list[int]
    """The places of the nodes whose credentials come from a provider."""
    cluster: bool
    node_timeout: float | None
    key_prefix: bytes
    tls: Tls | None
    classic: bool
    best_effort: bool
    reports_events: bool
    in_memory: bool
