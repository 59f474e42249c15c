"""Tests against real servers: `HOLDFAST_SERVER_BIN=… pytest`. Without it they are skipped."""

import asyncio
import gc
import os
import signal
import threading
import time

import pytest
from support import eventually

import redlock_client
import redlock_client.asyncio
from redlock_client import (
    Client,
    Fenced,
    LockConfigError,
    LockContendedError,
    LockNotOwnedError,
    LockUnavailableError,
    StaleTokenError,
)
from redlock_client.pottery import (
    AIORedlock,
    ExtendUnlockedLock,
    QuorumIsImpossible,
    QuorumNotAchieved,
    Redlock,
    ReleaseUnlockedLock,
    TooManyExtensions,
    synchronize,
    url_of,
)


def test_a_lock_excludes_others_and_has_growing_tokens(client: Client) -> None:
    with client.lock("a", value="me") as lock:
        assert lock.owned() and lock.locked() and lock.extend(5)
        assert 0 < lock.remaining <= 10
        first = lock.token
        assert first
        holder = client.holder("a")
        assert holder and holder.token == first and holder.value == b"me"
        assert holder.since and abs(time.time() - holder.since) < 60 and holder.waiters == 0
        other = client.lock("a", blocking_timeout=0.5)
        assert not other.acquire(blocking=False)
        with pytest.raises(LockContendedError):
            with other:
                pass
    assert not lock.owned()
    # The servers may still grant the lock to the wait that has just ended, which then releases it.
    eventually(lambda: not lock.locked())
    with client.lock("a") as lock:
        assert lock.token and lock.token > first
    with pytest.raises(LockNotOwnedError):
        lock.release()


def test_threads_are_owners_and_run_while_others_wait(client: Client) -> None:
    lock = client.lock("threads")
    total = [0]

    def work() -> None:
        for _ in range(20):
            with lock:
                seen = total[0]
                time.sleep(0.001)
                total[0] = seen + 1

    threads = [threading.Thread(target=work) for _ in range(8)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert total[0] == 160


def test_readers_and_semaphores(client: Client) -> None:
    with client.lock("book", shared=True), client.lock("book", shared=True):
        assert not client.lock("book").acquire(blocking=False)
    # On three servers a semaphore of two needs all three.
    with client.lock("seats", permits=(1, 2)), client.lock("seats", permits=(1, 2)):
        assert not client.lock("seats", permits=(1, 2)).acquire(blocking=False)


def test_a_lost_lock_is_noticed(client: Client) -> None:
    lock = client.lock("broken", 1.5)
    with pytest.raises(LockNotOwnedError):
        with lock:
            assert client.break_lock("broken")
            eventually(lambda: not lock.owned())


def test_errors_say_what_is_wrong(client: Client) -> None:
    with pytest.raises(LockConfigError, match="node 1 of 1"):
        Client("http://a")
    with pytest.raises(LockConfigError):
        client.lock("a", timeout=0).acquire()
    with pytest.raises(LockUnavailableError, match="redis://127.0.0.1:1"):
        Client("redis://127.0.0.1:1").lock("a", blocking=False).acquire()


def test_an_interrupt_ends_the_wait(client: Client, urls: list[str]) -> None:
    with Client(urls, node_timeout=2).lock("interrupted"):
        timer = threading.Timer(0.2, signal.raise_signal, (signal.SIGINT,))
        other = client.lock("interrupted")
        with pytest.raises(KeyboardInterrupt):
            timer.start()
            other.acquire()


@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system cannot fork")
def test_a_forked_child_is_another_owner(client: Client) -> None:
    with client.lock("fork") as lock:
        child = os.fork()
        if child == 0:
            # An exception must not reach the test runner of the parent.
            code = 1
            try:
                free = client.lock("child").acquire()
                code = 0 if free and not lock.owned() and not client.lock("fork", blocking=False).acquire() else 2
            finally:
                os._exit(code)
        assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0
        assert lock.owned()


def test_asyncio(urls: list[str]) -> None:
    async def main() -> None:
        client = redlock_client.asyncio.Client(urls, node_timeout=2)
        lock = client.lock("aio")
        total = 0

        async def work() -> None:
            nonlocal total
            for _ in range(5):
                async with lock:
                    assert lock.token
                    seen = total
                    await asyncio.sleep(0.001)
                    total = seen + 1

        # More tasks than a pool has threads.
        await asyncio.gather(*(work() for _ in range(100)))
        assert total == 500
        async with lock:
            waiting = asyncio.create_task(client.lock("aio").acquire())
            await asyncio.sleep(0.1)
            waiting.cancel()
            with pytest.raises(asyncio.CancelledError):
                await waiting
        # The servers may still grant the lock to the cancelled wait, which then releases it.
        await asyncio.to_thread(eventually, lambda: observer.holder("aio") is None)

    observer = Client(urls, node_timeout=2)
    asyncio.run(main())


def test_asyncio_keeps_a_lock_that_a_short_task_acquired(urls: list[str]) -> None:
    async def main() -> None:
        client = redlock_client.asyncio.Client(urls, node_timeout=2)
        lock = client.lock("short")

        async def acquire() -> bool:
            return await lock.acquire()

        async def release() -> None:
            await lock.release()

        # `gather` makes such a task.
        for acquiring in (lock.acquire, acquire):
            assert await asyncio.create_task(acquiring())
            gc.collect()
            await asyncio.sleep(0.2)
            assert lock.owned() and await lock.owned() and lock.token
            assert not await client.lock("short").acquire(blocking=False)
            await asyncio.create_task(lock.release())
            assert not lock.owned() and not await lock.owned()
            other = client.lock("short")
            assert await other.acquire(blocking_timeout=5)
            await other.release()
        async with lock:
            with pytest.raises(LockNotOwnedError):
                await asyncio.create_task(release())
            assert lock.owned()
        lock = client.lock("short", thread_local=False)
        assert await lock.acquire()
        await asyncio.create_task(release())
        assert not await lock.locked()

    asyncio.run(main())


def test_the_arguments_of_redis_py_are_understood(client: Client) -> None:
    lock = client.lock("redis", None, 0.01, thread_local=False)
    assert lock.acquire(sleep=0.01) and 5 < lock.remaining <= 10
    other = client.lock("redis", sleep=0.01, blocking_timeout=0.5)
    assert not other.acquire()
    thread = threading.Thread(target=lock.release)
    thread.start()
    thread.join()
    assert not lock.owned() and other.acquire()
    found: list[bool] = []
    thread = threading.Thread(target=lambda: found.append(other.owned()))
    thread.start()
    thread.join()
    assert found == [False] and other.owned()
    other.release()


def test_a_lock_that_is_not_renewed_ends_unless_it_is_extended(
    client: Client, urls: list[str]
) -> None:
    lock = client.lock("once", 2, renew=False)
    assert lock.acquire() and lock.extend(60) and 50 < lock.remaining <= 62
    assert lock.extend(100, replace_ttl=True) and 90 < lock.remaining <= 100
    lock.release()
    assert lock.acquire() and lock.reacquire()
    time.sleep(2.1)
    assert not lock.owned()
    with pytest.raises(LockNotOwnedError):
        lock.extend(60)
    with pytest.raises(LockNotOwnedError):
        lock.release()

    async def main() -> None:
        other = redlock_client.asyncio.Client(urls, node_timeout=2).lock("once", renew=False)
        assert await other.acquire() and await other.extend(60) and other.remaining > 60
        await other.release()

    asyncio.run(main())


def test_programs_written_for_pottery_work(urls: list[str]) -> None:
    redis = pytest.importorskip("redis")
    masters = {redis.Redis.from_url(url) for url in urls}
    printer = Redlock(key="printer", masters=masters, auto_release_time=20)

    def held_on() -> int:
        return sum(master.exists("redlock:printer") for master in masters)

    with printer:
        # Calls return once a majority has answered.
        eventually(lambda: held_on() == len(masters))
        assert 15 < printer.locked() < 20
        printer.extend()
        # Pottery itself would take the lock in this way.
        assert not any(master.set("redlock:printer", "x", nx=True) for master in masters)
        other = Redlock(key="printer", masters=masters)
        assert not other.acquire(blocking=False) and not other.acquire(timeout=0.1)
        assert not other.locked()
        with pytest.raises(ReleaseUnlockedLock):
            other.release()
        with pytest.raises(ExtendUnlockedLock):
            other.extend()
    assert not printer.locked() and other.acquire()
    for _ in range(3):
        other.extend()
    with pytest.raises(TooManyExtensions):
        other.extend()
    with pytest.raises(QuorumNotAchieved):
        with Redlock(key="printer", masters=masters, context_manager_timeout=0.1):
            pass
    other.release()

    @synchronize(key="printer", masters=masters)
    def work() -> bool:
        return printer.acquire(blocking=False)

    assert not work()
    eventually(lambda: held_on() == 0)
    assert printer.acquire(blocking=False)
    printer.release()

    nobody = Redlock(key="printer", masters={redis.Redis(port=1)})
    assert not nobody.acquire(blocking=False)
    with pytest.raises(QuorumIsImpossible):
        nobody.acquire(blocking=False, raise_on_redis_errors=True)

    async def main() -> None:
        async with AIORedlock(key="printer", masters=masters) as lock:
            await lock.extend()
            assert await lock.locked() > 5 and not printer.acquire(blocking=False)
        assert not await lock.locked()

    asyncio.run(main())


def test_a_client_of_redis_py_names_the_server() -> None:
    redis = pytest.importorskip("redis")
    for url in ("redis://localhost:7000/3", "rediss://me:p%40ss%2F@[::1]:7000/0"):
        assert url_of(redis.Redis.from_url(url)) == url
    socket = redis.Redis(unix_socket_path="/tmp/redis.sock", db=2, username="me", password="p@ss")
    if os.name == "posix":
        assert url_of(socket) == "unix:///tmp/redis.sock?db=2&user=me&pass=p%40ss"


def test_a_fenced_value_refuses_former_holders() -> None:
    balance = Fenced(100)
    assert balance.read(7) == 100
    assert balance.read(8) == 100
    with pytest.raises(StaleTokenError):
        balance.write(7, 150)
    balance.write(8, 150)
    assert (balance.read(8), balance.newest) == (150, 8)


def test_the_readme_runs(client: Client, urls: list[str]) -> None:
    path = os.path.join(os.path.dirname(__file__), "..", "README.md")
    with open(path, encoding="utf-8") as readme:
        blocks = readme.read().split("```python\n")[1:]
    for block in blocks:
        source = "\n".join(
            line for line in block.split("```")[0].splitlines() if not line.startswith("client = ")
        )
        source = source.replace('["redis://a", "redis://b", "redis://c"]', repr(urls))
        exec(compile(source, "README.md", "exec"), {"client": client, "redlock_client": redlock_client})
