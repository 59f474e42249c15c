"""The processor time of one XADD while many consumers of its stream wait, on loopback."""

import asyncio
import time
from contextlib import ExitStack
from statistics import median

from harness.deployments import Deployment, Node, primary_with_replicas
from harness.processes import TIMEOUT_S, Failure

from ..suite import Bench
from .connection import Connection, expect

CONSUMERS = (30, 300, 3000)
# The servers have finished when, within such a window, they use no more than twice their idle share and a little.
WINDOW_S = 0.02
NOISE_S = 0.001
IDLE_S = 0.2
IDLE_SAMPLES = 5
# Beside servers that use more of a core than this without any command, the cost of one XADD cannot be told.
IDLE_MAX = 0.25
REST_TIMEOUT_S = 10


async def used_within(deployment: Deployment, seconds: float) -> float:
    """Returns the share of a core that the servers use in that time."""
    began, before = time.monotonic(), deployment.processor_s()
    await asyncio.sleep(seconds)
    return (deployment.processor_s() - before) / (time.monotonic() - began)


async def consume(connection: Connection, name: str, delivered: asyncio.Queue[object]) -> None:
    try:
        while True:
            [[_, entries]] = await connection.call(f"XREADGROUP GROUP workers {name} COUNT 1 BLOCK 0 STREAMS jobs >")
            delivered.put_nowait(entries)
    except Failure as failure:
        delivered.put_nowait(failure)


async def cost(deployment: Deployment, node: Node, count: int, seconds: float) -> str:
    """Returns the mean cost of an XADD, its delivery and that consumer's next XREADGROUP, and that of waiting."""
    with ExitStack() as stack:
        async def connect() -> Connection:
            connection = await Connection.open(node.host.address, node.port)
            stack.callback(connection.close)
            return connection

        producer = await connect()
        await producer.call("XGROUP CREATE jobs workers $ MKSTREAM")
        # Beforehand, because a new consumer changes the stream, which may wake all that wait.
        names = [f"consumer{number}" for number in range(count)]
        await asyncio.gather(*producer.pipeline([f"XGROUP CREATECONSUMER jobs workers {name}" for name in names]))
        delivered: asyncio.Queue[object] = asyncio.Queue()
        for name in names:
            stack.callback(asyncio.ensure_future(consume(await connect(), name, delivered)).cancel)
        await producer.wait_until_blocked(count)
        # A follower counts a client before the leader has queued it. This write follows them there.
        await producer.call("SET queued yes")
        until = time.monotonic() + REST_TIMEOUT_S
        while (idle := median([await used_within(deployment, IDLE_S) for _ in range(IDLE_SAMPLES)])) > IDLE_MAX:
            if time.monotonic() > until:
                return f"**not at rest after {REST_TIMEOUT_S} s** ({idle:.0%})"
        began, before, added = time.monotonic(), deployment.processor_s(), 0
        while not added or time.monotonic() < began + seconds:
            entry = await producer.call("XADD jobs * field value")
            expect(await delivered.get(), [[entry, ["field", "value"]]])
            added += 1
            while await used_within(deployment, WINDOW_S) > 2 * idle + NOISE_S / WINDOW_S:
                pass
        used_s = deployment.processor_s() - before - idle * (time.monotonic() - began)
        expect((await producer.call("XPENDING jobs workers"))[0], added)
        return f"{used_s * 1000 / added:,.1f} ms ({idle:.0%})"


def cell(deployment: Deployment, node: Node, count: int, seconds: float) -> str:
    async def in_time() -> str:
        return await asyncio.wait_for(cost(deployment, node, count, seconds), seconds + TIMEOUT_S)

    node.ask("FLUSHALL", "SYNC")
    try:
        return asyncio.run(in_time())
    except TimeoutError:
        raise Failure(f"XADD beside {count} consumers did not finish within {seconds + TIMEOUT_S:g} s") from None


def measure(bench: Bench) -> None:
    counts = [bench.scaled(count) for count in CONSUMERS]
    columns = ("processor time of one XADD (share of a core without any)", *(f"{count:,} idle consumers" for count in counts))
    with bench.apart() as own:
        cluster = own.cluster()
        bench.report(columns, "Holdfast, through a follower",
                     *(cell(cluster, cluster.follower(), count, bench.options.seconds) for count in counts))
    redis = primary_with_replicas(bench.site, bench.peer())
    bench.report(columns, f"{bench.peer_name} with two replicas",
                 *(cell(redis, redis.leader(), count, bench.options.seconds) for count in counts))
