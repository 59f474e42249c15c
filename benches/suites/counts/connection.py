"""A RESP2 connection that sends without waiting for earlier replies."""

import asyncio
from collections import deque
from collections.abc import Sequence
from typing import Any

from harness.processes import Failure


def expect(reply: object, expected: object) -> None:
    if reply != expected:
        raise Failure(f"the reply is {reply!r:.300} instead of {expected!r:.300}")


class Connection:
    """Commands are lines of words. An error reply, or the end of the connection, fails all that wait."""

    def __init__(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        self.reader, self.writer = reader, writer
        self.waiting: deque[asyncio.Future[Any]] = deque()
        # What arrives unasked: the messages of a subscriber.
        self.pushed: asyncio.Queue[Any] = asyncio.Queue()
        self.receiver = asyncio.ensure_future(self.receive())

    @staticmethod
    async def open(host: str, port: str) -> Connection:
        return Connection(*await asyncio.open_connection(host, port))

    def close(self) -> None:
        self.receiver.cancel()
        self.writer.close()
        for reply in self.waiting:
            reply.cancel()

    def pipeline(self, commands: Sequence[str]) -> list[asyncio.Future[Any]]:
        """Sends the commands at once, in one write."""
        if self.receiver.done():
            raise Failure("the connection has failed")
        replies = [asyncio.get_running_loop().create_future() for _ in commands]
        self.waiting.extend(replies)
        arrays = (f"*{len(words)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in words)
                  for words in map(str.split, commands))
        self.writer.write("".join(arrays).encode())
        return replies

    def call(self, command: str) -> asyncio.Future[Any]:
        return self.pipeline([command])[0]

    async def wait_until_blocked(self, count: int) -> None:
        """Waits until that many clients of this node are blocked."""
        while f"blocked_clients:{count}" not in (await self.call("INFO clients")).split():
            await asyncio.sleep(0.005)

    async def receive(self) -> None:
        try:
            while True:
                reply = await self.read()
                if not self.waiting:
                    self.pushed.put_nowait(reply)
                elif not (asked := self.waiting.popleft()).cancelled():
                    asked.set_result(reply)
        except (Failure, OSError, EOFError) as error:
            for asked in self.waiting:
                if not asked.done():
                    asked.set_exception(Failure(str(error)))

    async def read(self) -> Any:
        line = (await self.reader.readuntil(b"\r\n")).decode()
        kind, rest = line[0], line[1:-2]
        if kind == "-":
            raise Failure(f"the server answered {rest}")
        if kind == "+":
            return rest
        if kind == ":":
            return int(rest)
        if int(rest) < 0:
            return None
        if kind == "$":
            return (await self.reader.readexactly(int(rest) + 2))[:-2].decode()
        return [await self.read() for _ in range(int(rest))]
