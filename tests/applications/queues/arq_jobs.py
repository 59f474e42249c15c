"""A worker of arq. As a program it queues a burst of jobs from many tasks, and then one job after the other."""
import asyncio
from collections.abc import Iterator

from arq import ArqRedis, create_pool
from arq.connections import RedisSettings

from events import URL, produce, report

TASKS = 20
BURST_JOBS = 5000


async def note(_context: dict[str, object], kind: str, number: int) -> None:
    report("done", kind, number)


class WorkerSettings:
    functions = (note,)
    redis_settings = RedisSettings.from_dsn(URL)


async def submit(pool: ArqRedis, kind: str, number: int) -> None:
    # arq watches the key of a random id. It takes a nil from EXEC for a duplicate, and raises nothing.
    if await pool.enqueue_job("note", kind, number):
        report("acknowledged", kind, number)
    else:
        report("fault", "a new job was taken for a duplicate, and never queued")


async def submit_burst(pool: ArqRedis) -> None:
    async def submit_each(numbers: Iterator[int]) -> None:
        for number in numbers:
            await submit(pool, "burst", number)

    shared = iter(range(BURST_JOBS))
    await asyncio.gather(*(submit_each(shared) for _ in range(TASKS)))


def main() -> None:
    loop = asyncio.new_event_loop()
    pool = loop.run_until_complete(create_pool(WorkerSettings.redis_settings))
    loop.run_until_complete(submit_burst(pool))
    produce(lambda number: loop.run_until_complete(submit(pool, "job", number)))


if __name__ == "__main__":
    main()
