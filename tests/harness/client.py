"""A blocking RESP2 connection to a server. It fills data and asks questions; loads come from elsewhere."""

import socket
import ssl
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from itertools import islice
from pathlib import Path
from typing import Any

from .processes import TIMEOUT_S, Failure

# Few enough that their replies fit the buffers while the client still sends.
COMMANDS_PER_WRITE = 500
# Short scripts, so that filling data stalls nothing.
CALLS_PER_SCRIPT = 10_000


class Refusal(Failure):
    """An error reply."""


def encode(command: Sequence[object]) -> bytes:
    words = [str(word).encode() for word in command]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


class Client:
    def __init__(self, address: str, port: str, authority: Path | None = None) -> None:
        """With an `authority` it uses TLS."""
        self.port = port
        with self.failing():
            self.socket = socket.create_connection((address, int(port)), TIMEOUT_S)
            if authority:
                context = ssl.create_default_context(cafile=authority)
                self.socket = context.wrap_socket(self.socket, server_hostname=address)
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.socket.makefile("rb")

    def __enter__(self) -> Client:
        return self

    def __exit__(self, *_: object) -> None:
        self.replies.close()
        self.socket.close()

    @contextmanager
    def failing(self) -> Iterator[None]:
        try:
            yield
        except OSError as error:
            raise Failure(f"the connection to port {self.port} failed: {error}") from None

    def send(self, *commands: Sequence[object]) -> None:
        with self.failing():
            self.socket.sendall(b"".join(map(encode, commands)))

    def read(self, count: int = 1) -> list[Any]:
        with self.failing():
            return [self.parse() for _ in range(count)]

    def parse(self) -> Any:
        if not (line := self.replies.readline().decode(errors="replace")):
            raise ConnectionError("the server has closed it")
        kind, rest = line[0], line[1:-2]
        if kind == "-":
            raise Refusal(rest)
        if kind in "+:":
            return rest if kind == "+" else int(rest)
        if (length := int(rest)) < 0:
            return None
        if kind == "$":
            return self.replies.read(length + 2)[:-2].decode(errors="replace")
        return [self.parse() for _ in range(length)]

    def call(self, *command: object) -> Any:
        self.send(command)
        return self.read()[0]

    def pipeline(self, commands: Iterable[Sequence[object]]) -> list[Any]:
        replies, left = [], iter(commands)
        while part := list(islice(left, COMMANDS_PER_WRITE)):
            self.send(*part)
            replies += self.read(len(part))
        return replies

    def repeat(self, count: int, arguments: str) -> None:
        """Runs `redis.call(arguments)` for each `n` below `count`. `padded` is `n` as redis-benchmark writes it."""
        script = f"for n = 0 + ARGV[1], ARGV[2] - 1 do local padded = string.format('%012d', n) redis.call({arguments}) end"
        for first in range(0, count, CALLS_PER_SCRIPT):
            self.call("EVAL", script, 0, first, min(count, first + CALLS_PER_SCRIPT))


def as_text(reply: Any) -> str:
    """Returns a reply as redis-cli prints it into a pipe."""
    if isinstance(reply, list):
        return "\n".join(map(as_text, reply))
    return "" if reply is None else str(reply).replace("\r\n", "\n")
