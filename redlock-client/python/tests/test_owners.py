"""Whom a lock belongs to, when a framework moves the work between threads, tasks and contexts."""

import asyncio
import contextvars
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from typing import Annotated

import pytest
from fastapi import Depends, FastAPI

from redlock_client import Client, LockContendedError, LockError, LockNotOwnedError, pottery, redis_py
from redlock_client.asyncio import Client as AsyncClient


def in_thread(function, *args):
    """Calls the function on a new thread, in an empty context."""
    with ThreadPoolExecutor(1) as pool:
        return pool.submit(contextvars.Context().run, function, *args).result()


@contextmanager
def holding(lock):
    with lock as held:
        yield held


@contextmanager
def holding_by_stack(lock):
    with ExitStack() as stack:
        yield stack.enter_context(lock)


async def get(app, path):
    """Returns the status with which an ASGI application answers."""
    sent = []

    async def send(message):
        sent.append(message)

    scope = {"type": "http", "method": "GET", "path": path, "headers": [], "query_string": b""}
    await app(scope, asyncio.Event().wait, send)
    return sent[0]["status"]


@pytest.mark.parametrize("reentrant", [False, True])
def test_a_plain_dependency_of_fastapi_excludes_and_releases(client, reentrant):
    app, inside, tokens = FastAPI(), [], []

    def locked():
        with client.lock("dependency", 600, blocking_timeout=20, fenced=True, reentrant=reentrant) as lock:
            yield lock

    @app.get("/")
    def work(lock: Annotated[object, Depends(locked)]):
        inside.append(lock)
        tokens.append(lock.token)
        assert lock.owned() and inside == [lock]
        inside.remove(lock)

    async def main():
        return await asyncio.gather(*(get(app, "/") for _ in range(10)))

    assert asyncio.run(main()) == [200] * 10
    assert len(set(tokens)) == 10
    with client.lock("dependency", blocking_timeout=20):
        pass


@pytest.mark.parametrize("wrap", [holding, holding_by_stack])
@pytest.mark.parametrize("make", [
    lambda urls: Client(urls, node_timeout=2).lock("moved", 600, blocking_timeout=20),
    lambda urls: redis_py.Lock(urls, "moved", 600, blocking_timeout=20),
    lambda urls: pottery.Redlock(key="moved", masters=urls, auto_release_time=600, context_manager_timeout=20),
])
def test_another_thread_leaves_a_block(urls, make, wrap):
    block = wrap(make(urls))
    in_thread(block.__enter__)
    in_thread(block.__exit__, None, None, None)
    with make(urls):
        pass


def test_another_task_leaves_a_block():
    async def main():
        client = AsyncClient(in_memory=True)

        async def dependency():
            async with client.lock("k"):
                yield

        steps = dependency()
        await asyncio.ensure_future(anext(steps))
        assert await client.holder("k")
        await asyncio.ensure_future(anext(steps, None))
        assert not await client.holder("k")

    asyncio.run(main())


@pytest.mark.parametrize("wrap", [holding, holding_by_stack])
def test_a_block_that_has_lost_its_lock_leaves_that_of_the_next(wrap):
    client = Client(in_memory=True)
    lock = client.lock("k")
    first, second = wrap(lock), wrap(lock)
    stale = in_thread(first.__enter__)
    client.simulator.take_away("k")
    current = in_thread(second.__enter__)
    with pytest.raises(LockNotOwnedError):
        print(stale.token)
    with pytest.raises(LockNotOwnedError):
        in_thread(first.__exit__, None, None, None)
    assert current.owned() and client.holder("k").token == current.token
    in_thread(second.__exit__, None, None, None)
    assert client.holder("k") is None


def test_a_finalizer_of_a_subclass_does_not_end_the_block():
    class Tidy(redis_py.Lock):
        def __del__(self):
            if self.owned():
                self.release()

    client = Client(in_memory=True)
    with Tidy(client, "k"):
        assert client.holder("k")
    assert client.holder("k") is None


def test_each_reader_releases_its_own_share():
    client = Client(in_memory=True)
    lock = client.lock("k", shared=True)
    blocks = [holding(lock) for _ in range(3)]
    readers = [block.__enter__() if block is blocks[0] else in_thread(block.__enter__) for block in blocks]
    blocks[1].__exit__(None, None, None)
    assert [in_thread(reader.owned) for reader in readers] == [True, False, True]


def test_the_token_is_there_or_an_error():
    async def main():
        lock = AsyncClient(in_memory=True).lock("k", fenced=True)

        async def read():
            return lock.token

        async with lock as held:
            seen = await asyncio.gather(read(), asyncio.to_thread(lambda: lock.token))
            assert held.token and [*seen, in_thread(lambda: held.token)] == [held.token] * 3
            with pytest.raises(LockNotOwnedError, match="the value of `with"):
                in_thread(lambda: lock.token)
        with pytest.raises(LockNotOwnedError):
            print(lock.token)

    asyncio.run(main())


def test_a_child_of_the_holder_neither_enters_nor_waits_for_ever():
    client = Client(in_memory=True)

    @client.synchronized("k", reentrant=True)
    async def in_task():
        pass

    @client.synchronized("k", reentrant=True)
    def in_pool():
        pass

    @client.synchronized("k", reentrant=True)
    async def parent(earlier):
        await in_task()
        for child in (in_task(), asyncio.to_thread(in_pool)):
            with pytest.raises(LockError, match="started this one holds the lock"):
                await asyncio.gather(child)
        assert not earlier.done()

    async def main():
        await in_task()
        # This one was not started under the lock, so it waits for its turn.

        async def rival():
            while not client.stats()["acquired"] > client.stats()["released"]:
                await asyncio.sleep(0)
            await in_task()

        earlier = asyncio.create_task(rival())
        await parent(earlier)
        await earlier

    asyncio.run(asyncio.wait_for(main(), 20))


@pytest.mark.parametrize("reentrant", [False, True])
def test_requests_that_share_a_thread_exclude_one_another(reentrant):
    client = Client(in_memory=True)
    lock = client.lock("k", blocking=False, reentrant=reentrant)
    first = holding(lock)
    contextvars.Context().run(first.__enter__)
    assert not contextvars.Context().run(lock.owned)
    with pytest.raises(LockContendedError):
        contextvars.Context().run(holding(lock).__enter__)
    first.__exit__(None, None, None)
    assert client.holder("k") is None


def test_no_error_advises_reentrancy():
    client = Client(in_memory=True)
    with client.lock("k") as lock:
        for again in (lock, client.lock("k")):
            with pytest.raises(LockError, match="would wait for itself") as caught:
                again.acquire()
            assert "reentrant" not in str(caught.value)
