"""Messages to subscribers: those of PUBLISH, keyspace events, and invalidations of tracked keys."""

from collections.abc import Sequence

from harness.client import Client
from harness.deployments import Node

from .work import Side, Turn, ask_each, for_clients, repeating

COUNTS = (1, 500)


def subscriber(node: Node, *command: str) -> Client:
    client = node.connect()
    client.call(*command)
    return client


def causing(node: Node, command: Sequence[str], receivers: Sequence[Client]) -> Turn:
    """An operation is one message that the command causes."""
    sender = node.connect()

    def step() -> int:
        sender.call(*command)
        for receiver in receivers:
            receiver.read()
        return len(receivers)

    return repeating(node, step)


def channel(side: Side, count: int) -> Turn:
    node = side.start()
    return causing(node, ["PUBLISH", "news", "text"], [subscriber(node, "SUBSCRIBE", "news") for _ in range(count)])


def patterns(side: Side, count: int) -> Turn:
    node = side.start()
    subscribers = [subscriber(node, "PSUBSCRIBE", f"news:{nth}:*") for nth in range(count)]
    return causing(node, ["PUBLISH", "news:0:today", "text"], subscribers[:1])


def events(side: Side, count: int) -> Turn:
    node = side.start("--notify-keyspace-events", "KEA")
    return causing(node, ["SET", "k", "v"], [subscriber(node, "SUBSCRIBE", "__keyevent@0__:set") for _ in range(count)])


def tracking(side: Side, count: int) -> Turn:
    node = side.start()
    writer = node.connect()
    readers, listeners = [node.connect() for _ in range(count)], [node.connect() for _ in range(count)]
    for reader, listener in zip(readers, listeners, strict=True):
        reader.call("CLIENT", "TRACKING", "ON", "REDIRECT", listener.call("CLIENT", "ID"))
        listener.call("SUBSCRIBE", "__redis__:invalidate")

    def step() -> int:
        ask_each(readers, lambda: ["GET", "k"])
        writer.call("SET", "k", "v")
        for listener in listeners:
            listener.read()
        return count

    return repeating(node, step)


WORKS = [
    *for_clients("PUBLISH to {}", COUNTS, channel),
    *for_clients("PUBLISH to one pattern of {}", COUNTS, patterns),
    *for_clients("keyspace event to {}", COUNTS, events),
    *for_clients("key tracked by {}", COUNTS, tracking),
]
