"""Locks under bursts, contention and failing servers."""

import asyncio
from concurrent.futures import ThreadPoolExecutor

import pytest
import redis
from support import server

from redlock_client import Client, LockNotOwnedError
from redlock_client.asyncio import Client as AsyncClient


def test_a_burst_fails_nobody(urls: list[str]) -> None:
    client = AsyncClient(urls, node_timeout=2)

    async def take(number: int) -> bool:
        async with client.lock(f"burst:{number}", blocking=False) as lock:
            return bool(lock.owned())

    async def burst() -> list[bool]:
        async with client.lock("burst", 3):
            # Local servers answer faster than Python asks.
            for url in urls:
                redis.Redis.from_url(url).client_pause(800)
            return await asyncio.gather(*map(take, range(3000)))

    assert all(asyncio.run(burst()))


def test_several_resources_get_their_turn(urls: list[str]) -> None:
    turns: list[int] = []

    async def take_turns(number: int) -> None:
        lock = AsyncClient(urls).lock("turn:1")
        while True:
            async with lock:
                turns.append(number)
                await asyncio.sleep(0.02)

    async def contest() -> None:
        rivals = [asyncio.create_task(take_turns(number)) for number in range(3)]
        while len(turns) < 6:
            await asyncio.sleep(0.01)
        async with AsyncClient(urls).lock(["turn:1", "turn:2"], blocking_timeout=10):
            assert all([rival.cancel() for rival in rivals])

    asyncio.run(contest())


def test_empty_items_are_no_nodes(urls: list[str]) -> None:
    with Client(f"{', '.join(urls)},".split(",")).lock("listed") as lock:
        assert lock.token


def test_another_thread_hears_that_the_lock_is_about_to_end() -> None:
    with server() as port:
        lock = Client(f"redis://127.0.0.1:{port}").lock("ending", 3)
        with pytest.raises(LockNotOwnedError):
            lock.ending(1)
        assert lock.acquire()
        with pytest.raises(ValueError):
            lock.ending(-1)
        ending = lock.ending(1)
        assert not ending.is_set() and not ending.wait(0.01)
    with ThreadPoolExecutor() as pool:
        assert pool.submit(ending.wait).result()
    assert ending.is_set() and 0 < lock.remaining <= 1


def test_another_task_hears_that_the_lock_is_about_to_end(urls: list[str]) -> None:
    async def work() -> None:
        async with AsyncClient(urls).lock("ending", 10, renew=False) as lock:
            assert await asyncio.create_task(lock.ending(9.5).wait())
            assert 0 < lock.remaining <= 9.5
            released = lock.ending(0)
        assert released.is_set() and await released.wait()

    asyncio.run(work())
