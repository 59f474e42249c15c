"""The operations whose latency is counted in round trips. Each checks its replies.

This runs as a program where the clients are: `latencies CASE HOST PORT SECONDS ROUND_TRIP_MS` prints the latencies in ms.
"""

import asyncio
import itertools
import random
import sys
import time
from collections.abc import Awaitable, Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Any

from harness.processes import Failure

from .connection import Connection, expect

OTHERS = 12
REPEATS = 10
STEADY_PER_S = 300
SAMPLES_MIN = 3
TTL_MS = 600_000

Step = Callable[[], Awaitable[None]]


@dataclass
class Clients:
    """The clients of one node, and the latencies that they have seen."""

    host: str
    port: str
    seconds: float
    round_trip_s: float
    latencies_s: list[float] = field(default_factory=list)
    connections: list[Connection] = field(default_factory=list)

    async def connect(self) -> Connection:
        self.connections.append(await Connection.open(self.host, self.port))
        return self.connections[-1]

    async def pause(self) -> None:
        """Without it, clients fall into step with the commits and never arrive in the middle of one."""
        await asyncio.sleep(random.uniform(0, self.round_trip_s))

    async def repeat(self, step: Step) -> None:
        until = time.monotonic() + self.seconds
        while time.monotonic() < until or len(self.latencies_s) < SAMPLES_MIN:
            await self.pause()
            await step()

    async def timed(self, began: float, replies: Sequence[Awaitable[Any]]) -> list[Any]:
        """Returns the replies, and notes the time from `began` to the last of them."""
        arrived = await asyncio.gather(*replies)
        self.latencies_s.append(time.monotonic() - began)
        return arrived

    async def exchange(self, connection: Connection, commands: Sequence[str]) -> list[Any]:
        return await self.timed(time.monotonic(), connection.pipeline(commands))

    async def await_waiters(self, connection: Connection, count: int) -> None:
        await connection.wait_until_blocked(count)
        # A follower counts a client before the leader has queued it.
        await asyncio.sleep(3 * self.round_trip_s)

    async def subscribe(self) -> Connection:
        subscriber = await self.connect()
        await subscriber.call("SUBSCRIBE changes")
        return subscriber


async def expect_messages(subscriber: Connection, count: int) -> None:
    for number in range(count):
        expect(await subscriber.pushed.get(), ["message", "changes", str(number)])


async def single(command: str, expected: str | None, others: int, clients: Clients) -> None:
    """One command at a time, beside other clients that send the same."""
    own, *rest = [await clients.connect() for _ in range(1 + others)]
    await own.call("SET key value")

    async def step() -> None:
        expect(await clients.exchange(own, [command]), [expected])

    async def disturb(connection: Connection) -> None:
        while not measuring.done():
            await clients.pause()
            expect(await connection.call(command), expected)

    measuring = asyncio.ensure_future(clients.repeat(step))
    await asyncio.gather(measuring, *map(disturb, rest))


async def stream_read(clients: Clients) -> None:
    own = await clients.connect()
    await own.call("XADD stream 1-1 field value")

    async def step() -> None:
        replies = await clients.exchange(own, ["XREAD BLOCK 0 STREAMS stream 0"])
        expect(replies, [[["stream", [["1-1", ["field", "value"]]]]]])

    await clients.repeat(step)


async def transactions(clients: Clients) -> None:
    own, counts = await clients.connect(), itertools.count(1)

    async def step() -> None:
        replies = await clients.exchange(own, ["MULTI", "INCR count", f"PEXPIRE count {TTL_MS}", "EXEC"] * REPEATS)
        expect(replies[3::4], [[next(counts), 1] for _ in range(REPEATS)])

    await clients.repeat(step)


async def set_and_ping(clients: Clients) -> None:
    own = await clients.connect()

    async def step() -> None:
        expect(await clients.exchange(own, ["SET key value", "PING"] * REPEATS), ["OK", "PONG"] * REPEATS)

    await clients.repeat(step)


async def among_messages(other: str, expected: str | None, pairs: int, clients: Clients) -> None:
    own, subscriber = await clients.connect(), await clients.subscribe()
    commands = [command for n in range(pairs) for command in (other, f"PUBLISH changes {n}")]

    async def step() -> None:
        expect(await clients.exchange(own, commands), [expected, 1] * pairs)
        await expect_messages(subscriber, pairs)

    await clients.repeat(step)


async def repeated(command: str, expected: object, count: int, clients: Clients) -> None:
    own = await clients.connect()

    async def step() -> None:
        expect(await clients.exchange(own, [command] * count), [expected] * count)

    await clients.repeat(step)


async def steadily(clients: Clients, command: Callable[[int], str]) -> list[Any]:
    """Sends an even number of commands at a fixed rate on one connection, and returns the replies."""
    own, began, replies = await clients.connect(), time.monotonic(), []
    for number in range(2 * max(SAMPLES_MIN, int(clients.seconds * STEADY_PER_S / 2))):
        await asyncio.sleep(began + number / STEADY_PER_S - time.monotonic())
        replies.append(asyncio.ensure_future(clients.timed(time.monotonic(), [own.call(command(number))])))
    return [reply for reply, in await asyncio.gather(*replies)]


async def steady_sets(clients: Clients) -> None:
    expect(set(await steadily(clients, lambda n: f"SET key {n}")), {"OK"})


async def steady_publishes(other: str, expected: str | None, clients: Clients) -> None:
    subscriber = await clients.subscribe()
    replies = await steadily(clients, lambda n: f"PUBLISH changes {n // 2}" if n % 2 else other)
    expect(set(replies[::2]), {expected})
    await expect_messages(subscriber, len(replies) // 2)


async def lock_hand_over(clients: Clients) -> None:
    holder, waiter = await clients.connect(), await clients.connect()

    async def step() -> None:
        token, _ = await holder.call(f"LOCK.ACQUIRE lock first {TTL_MS}")
        granted = waiter.call(f"LOCK.ACQUIRE lock second {TTL_MS} BLOCK {TTL_MS}")
        await clients.await_waiters(holder, 1)
        began, released = time.monotonic(), holder.call("LOCK.RELEASE lock first")
        (next_token, _), = await clients.timed(began, [granted])
        expect((await released, next_token > token, await waiter.call("LOCK.RELEASE lock second")), (1, True, 1))

    await clients.repeat(step)


async def push_and_pop(count: int, clients: Clients) -> None:
    """One LPUSH with a job for each of `count` workers."""
    producer, *workers = [await clients.connect() for _ in range(1 + count)]
    jobs = sorted(f"job{number}" for number in range(count))

    async def step() -> None:
        popped = [worker.call("BRPOP queue 0") for worker in workers]
        await clients.await_waiters(producer, count)
        began, pushed = time.monotonic(), producer.call(f"LPUSH queue {' '.join(jobs)}")
        expect(sorted(job for _, job in await clients.timed(began, popped)), jobs)
        expect(await pushed, count)

    await clients.repeat(step)


@dataclass(frozen=True)
class Case:
    name: str
    title: str
    run: Callable[[Clients], Awaitable[None]]
    # The fewest round trips at the leader, and at a follower.
    fewest: tuple[int, int] = (1, 2)
    needs_lease: bool = False


CASES = (
    Case("SET", "SET", partial(single, "SET key value", "OK", 0)),
    Case("SET_BUSY", f"SET beside {OTHERS} other writers", partial(single, "SET key value", "OK", OTHERS)),
    Case("GET", "GET", partial(single, "GET key", "value", 0), (1, 1)),
    Case("GET_BUSY", f"GET beside {OTHERS} other readers", partial(single, "GET key", "value", OTHERS), (1, 1)),
    Case("XREAD", "XREAD with BLOCK that finds an entry", stream_read, (1, 1)),
    Case("LEASE_GET", "GET with the lease", partial(single, "GET key", "value", 0), (0, 1), needs_lease=True),
    Case("LEASE_SET_NX", "a refused SET NX with the lease", partial(single, "SET key other NX", None, 0), (0, 1),
         needs_lease=True),
    Case("PIPELINE_MULTI", "a pipeline of ten transactions", transactions),
    Case("PIPELINE_PING", "a pipeline of ten times SET and PING", set_and_ping),
    Case("PIPELINE_PUBLISH", "a pipeline of ten times SET and PUBLISH", partial(among_messages, "SET key value", "OK", REPEATS)),
    Case("PIPELINE_GET_PUBLISH", "a pipeline of 100 times GET and PUBLISH", partial(among_messages, "GET key", None, 100)),
    Case("PUBLISH", "PUBLISH", partial(repeated, "PUBLISH changes 1", 0, 1), (1, 1)),
    Case("NUMSUB", "PUBSUB NUMSUB", partial(repeated, "PUBSUB NUMSUB changes", ["changes", 0], 1), (1, 1)),
    Case("PIPELINE_NUMSUB", "a pipeline of ten PUBSUB NUMSUB",
         partial(repeated, "PUBSUB NUMSUB changes", ["changes", 0], REPEATS), (REPEATS, REPEATS)),
    Case("STEADY_SET", f"{STEADY_PER_S} SETs a second on a connection that does not wait for replies", steady_sets),
    Case("STEADY_PUBLISH", "the same, and every second command is PUBLISH", partial(steady_publishes, "SET key value", "OK")),
    Case("STEADY_GET_PUBLISH", "the same with GET and PUBLISH", partial(steady_publishes, "GET key", None)),
    Case("WAKE_LOCK", "from a release to the next holder", lock_hand_over),
    Case("WAKE_BRPOP", "from LPUSH to BRPOP", partial(push_and_pop, 1)),
    Case("WAKE_TEN", "one LPUSH of ten jobs, until the last of ten workers has one", partial(push_and_pop, REPEATS)),
)


async def main(name: str, host: str, port: str, seconds: str, round_trip_ms: str) -> None:
    clients = Clients(host, port, float(seconds), float(round_trip_ms) / 1000)
    try:
        await next(case for case in CASES if case.name == name).run(clients)
    finally:
        for connection in clients.connections:
            connection.close()
    print(*(f"{latency_s * 1000:.3f}" for latency_s in clients.latencies_s))


if __name__ == "__main__":
    try:
        asyncio.run(main(*sys.argv[1:]))
    except Failure as failure:
        sys.exit(str(failure))
