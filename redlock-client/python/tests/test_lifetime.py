"""Locks and waits when objects, threads, tasks and processes end, and under other event loops."""

import asyncio
import gc
import os
import signal
import subprocess
import threading
from importlib.util import find_spec

import pytest
from support import eventually, program, run, server

import redlock_client.asyncio
from redlock_client import Client
from redlock_client.pottery import AIORedlock, Redlock

# How often each program of `test_a_program_exits_cleanly` runs.
EXIT_RUNS = int(os.environ.get("REDLOCK_EXIT_RUNS", "3"))


def stays_locked(client, name):
    gc.collect()
    # A release would be on its way, and this wait would get the lock.
    return not client.lock(name).acquire(blocking_timeout=0.3)


@pytest.mark.parametrize("renew", [False, True])
def test_a_lock_outlives_its_object_its_thread_and_its_task(client, urls, renew):
    def lock(owner, name):
        return owner.lock(f"outlives:{name}:{renew}", timeout=60, renew=renew)

    assert lock(client, "object").acquire(blocking=False)
    assert stays_locked(client, f"outlives:object:{renew}")

    thread = threading.Thread(target=lock(client, "thread").acquire)
    thread.start()
    thread.join()
    assert stays_locked(client, f"outlives:thread:{renew}")

    assert asyncio.run(lock(redlock_client.asyncio.Client(urls, node_timeout=2), "task").acquire())
    assert stays_locked(client, f"outlives:task:{renew}")


def test_a_lock_of_pottery_outlives_its_object(client, urls):
    assert Redlock(key="gone", masters=urls, auto_release_time=60).acquire()
    assert stays_locked(client, "redlock:gone")
    assert asyncio.run(AIORedlock(key="aio", masters=urls, auto_release_time=60).acquire())
    assert stays_locked(client, "redlock:aio")


def test_a_forgotten_lock_ends_by_its_time(client):
    assert client.lock("forgotten:renewed", 2).acquire()
    assert client.lock("forgotten:limited", 1, max_hold=1.5).acquire()
    assert client.lock("forgotten:once", 2.5, renew=False).acquire()
    for name in ("forgotten:once", "forgotten:limited"):
        lock = client.lock(name)
        assert lock.acquire(blocking_timeout=30)
        lock.release()
    assert client.holder("forgotten:renewed")


def test_a_lock_that_a_cancelled_task_never_received_is_released(client, urls):
    async def main():
        lock = redlock_client.asyncio.Client(urls, node_timeout=2).lock("unreceived", 600)
        blocker = client.lock("unreceived")
        assert blocker.acquire()
        task = asyncio.create_task(lock.acquire())
        await asyncio.sleep(0)
        blocker.release()
        # This blocks the event loop, so the task cannot take the lock that is granted.
        eventually(lambda: client.holder("unreceived"), 30)
        task.cancel()
        with pytest.raises(asyncio.CancelledError):
            await task
        eventually(lambda: client.holder("unreceived") is None, 30)

    asyncio.run(main())


EXITS = {
    "released": """
        async def main():
            async with aio.Client(urls, node_timeout=10).lock(name):
                pass
        asyncio.run(main())
    """,
    "held and awaited": """
        async def main():
            client = aio.Client(urls, node_timeout=10)
            await client.lock(name).acquire()
            tasks = [asyncio.create_task(client.lock(name).acquire()) for _ in range(3)]
            tasks += [asyncio.create_task(client.holder(name)) for _ in range(30)]
            await asyncio.sleep(0)
        asyncio.run(main())
    """,
    "daemon threads": """
        client = Client(urls, node_timeout=10)
        busy = threading.Event()
        def work():
            while True:
                with client.lock(name):
                    busy.set()
        for _ in range(4):
            threading.Thread(target=work, daemon=True).start()
        busy.wait()
        class Slow:
            # The threads wake up while the interpreter ends.
            def __del__(self, sleep=time.sleep):
                sleep(0.1)
        sys.modules["slow"] = Slow()
    """,
}


@pytest.mark.parametrize("state", EXITS)
def test_a_program_exits_cleanly(urls, state):
    start = """
        import asyncio, sys, threading, time, uuid
        from redlock_client import Client, asyncio as aio
        name = uuid.uuid4().hex
    """
    for _ in range(EXIT_RUNS):
        run(start + EXITS[state], urls)


@pytest.mark.parametrize(
    ("library", "start"),
    [
        ("gevent", "import gevent.monkey; gevent.monkey.patch_all(); from gevent import *"),
        ("gevent", "from gevent import sleep, spawn"),
        ("eventlet", "import eventlet; eventlet.monkey_patch(); from eventlet import sleep, spawn"),
    ],
)
def test_greenlets_take_turns(urls, library, start):
    if not find_spec(library):
        pytest.skip(f"{library} is not installed")
    source = f"""
        {start}
        from redlock_client import Client
        client = Client(urls, node_timeout=10)
        total = 0
        def work():
            global total
            with client.lock("greenlets", blocking_timeout=20):
                seen = total
                sleep(0.01)
                total = seen + 1
        def join(greenlet):
            (getattr(greenlet, "get", None) or greenlet.wait)()

        with client.lock("greenlets"):
            killed = spawn(work)
            sleep(0.05)
            killed.kill()
            workers = [spawn(work) for _ in range(20)]
            sleep(0.05)
        for worker in workers:
            join(worker)
        print(total)
    """
    assert run(source, urls) == "20\n"


@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system cannot fork")
def test_a_waiter_that_forks_and_dies_leaves_the_queue():
    redis = pytest.importorskip("redis")
    source = """
        import os, sys, threading
        from redlock_client import Client
        client = Client(urls, node_timeout=10)
        threading.Thread(target=client.lock("queue", 600).acquire).start()
        input()
        if os.fork() == 0:
            with client.lock("the child's"):
                print("forked", flush=True)
            sys.stdin.read()
            os._exit(0)
        threading.Event().wait()
    """
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
    with server() as port:
        url, admin = f"redis://127.0.0.1:{port}", redis.Redis("127.0.0.1", port)
        client = Client(url, node_timeout=10)

        def connections():
            return {connection["id"] for connection in admin.client_list()}

        with client.lock("queue", 60):
            ours = connections()
            # Leaving this block closes standard input, which ends the child.
            with subprocess.Popen(program(source, [url]), **pipes) as waiter:
                try:
                    eventually(lambda: client.holder("queue").waiters == 1, 30)
                    waiters = connections() - ours
                    print(file=waiter.stdin, flush=True)
                    assert waiter.stdout.readline() == "forked\n"
                    assert waiters & connections()
                finally:
                    waiter.send_signal(signal.SIGKILL)
                # An empty queue would show little: each request to wait ends after a second.
                eventually(lambda: not waiters & connections(), 10)
                eventually(lambda: client.holder("queue").waiters == 0)


def test_limits_on_waiting_may_be_infinite_or_over(client):
    with client.lock("limits", max_hold=float("inf")):
        assert not client.lock("limits").acquire(blocking_timeout=-0.5)
    lock = client.lock("limits")
    assert lock.acquire(blocking_timeout=float("inf"))
    lock.release()
