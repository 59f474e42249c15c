"""A holder that has lost its lock, or whose release fails."""

import asyncio
import time

import pytest
import redis
from support import eventually, server

from redlock_client import Client, LockNotOwnedError, pottery, redis_py
from redlock_client.asyncio import Client as AsyncClient


@pytest.fixture
def alone():
    """The URL of a server, and a function that makes it ignore writes."""
    with server() as port:
        yield f"redis://127.0.0.1:{port}", lambda: redis.Redis("127.0.0.1", port).client_pause(60000, all=False)


def losses(caplog):
    return [text for text in caplog.messages if "'k' was lost" in text]


@pytest.mark.parametrize("make", [
    lambda url: Client(url, node_timeout=0.5).lock("k", 1),
    lambda url: Client(url, node_timeout=0.5).election("k", "me", 1),
    lambda url: redis_py.Lock(url, "k", 1),
])
def test_a_thread_that_is_cut_off_hears_of_it_inside_the_block(alone, caplog, make):
    url, cut_off = alone
    with pytest.raises(LockNotOwnedError), make(url) as lock:
        cut_off()
        eventually(lambda: losses(caplog))
        with pytest.raises(LockNotOwnedError):
            print(lock.token)
    assert len(losses(caplog)) == 1


@pytest.mark.parametrize("make", [
    lambda url: AsyncClient(url, node_timeout=0.5).lock("k", 1),
    lambda url: redis_py.AsyncLock(url, "k", 1),
    lambda url: pottery.AIORedlock(key="k", masters=[url], auto_release_time=1),
])
def test_a_task_that_is_cut_off_is_cancelled(alone, caplog, make):
    url, cut_off = alone

    async def main():
        with pytest.raises(LockNotOwnedError):
            async with make(url):
                cut_off()
                await asyncio.sleep(20)
                pytest.fail("the work went on")
        # The cancellation has ended with the block.
        await asyncio.wait_for(asyncio.sleep(0.01), 20)

    asyncio.run(main())
    assert len(losses(caplog)) == 1


def test_only_a_loss_cancels_and_other_cancellations_pass(urls, caplog):
    async def main():
        client = AsyncClient(urls, node_timeout=2)
        async with client.lock("k", raise_on_release_error=False) as lock:
            await lock.release()
            await asyncio.sleep(0.2)
        async with client.lock("k"):
            pass
        await asyncio.sleep(0.2)

        async def work():
            async with client.lock("k"):
                asyncio.current_task().cancel()
                await asyncio.sleep(20)

        with pytest.raises(asyncio.CancelledError):
            await asyncio.create_task(work())

    asyncio.run(main())
    assert not losses(caplog)


def test_nested_blocks_of_a_lost_lock_are_all_left(urls):
    async def main():
        client = AsyncClient(urls, node_timeout=2)
        with pytest.raises(LockNotOwnedError):
            async with client.lock("nested loss", 1.5), client.lock("nested loss", reentrant=True):
                await client.break_lock("nested loss")
                await asyncio.sleep(20)
        await asyncio.sleep(0.2)

    asyncio.run(main())


@pytest.mark.parametrize("make", [
    lambda url: Client(url, node_timeout=0.5).lock("k", 60),
    lambda url: redis_py.Lock(url, "k", 60),
    lambda url: pottery.Redlock(key="k", masters=[url], auto_release_time=60, raise_on_redis_errors=True),
])
def test_work_that_is_done_does_not_fail_with_its_release(alone, caplog, make):
    url, cut_off = alone
    with make(url):
        cut_off()
    assert "'k' is not confirmed" in caplog.text


def test_async_work_that_is_done_does_not_fail_with_its_release(alone, caplog):
    url, cut_off = alone

    async def main():
        async with AsyncClient(url, node_timeout=0.5).lock("k", 60):
            cut_off()

    asyncio.run(main())
    assert "'k' is not confirmed" in caplog.text


def test_a_lock_that_is_left_to_expire_is_no_loss(client, caplog):
    assert client.lock("k", 0.5, renew=False).acquire()
    time.sleep(0.7)
    assert not losses(caplog)
