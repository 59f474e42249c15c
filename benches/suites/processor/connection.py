"""A connection that sends prepared pipelines, and reads their replies without parsing them."""

from collections.abc import Iterable

from harness.client import Client, Refusal

from .load import Command

# Every pipeline ends with an ECHO of this, because some commands have several replies.
END = b"end-of-pipeline-5f1c9a"
READ_BYTES = 1 << 20


def encode(command: Command) -> bytes:
    return b"*%d\r\n" % len(command) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in command)


def pipeline(commands: Iterable[Command]) -> bytes:
    return b"".join(map(encode, [*commands, [b"ECHO", END]]))


def scalars(replies: bytes) -> list[bytes]:
    """Returns the strings and numbers in RESP2 replies, at any depth. Raises the first error among them."""
    found, at = [], 0
    while at < len(replies):
        end = replies.index(b"\r\n", at)
        kind, rest, at = replies[at:at + 1], replies[at + 1:end], end + 2
        if kind == b"-":
            raise Refusal(rest.decode(errors="replace"))
        if kind == b"$" and (length := int(rest)) >= 0:
            found.append(replies[at:at + length])
            at += length + 2
        elif kind in b"+:":
            found.append(rest)
    return found


def exchange(client: Client, request: bytes) -> bytes:
    """Sends a pipeline, and returns its replies."""
    replies = bytearray()
    with client.failing():
        client.socket.sendall(request)
        while not replies.endswith(END + b"\r\n"):
            if not (part := client.socket.recv(READ_BYTES)):
                raise ConnectionError("the server has closed it")
            replies += part
    return bytes(replies)
