"""Re-entry, and the decorators."""

import asyncio
import os
from concurrent.futures import ThreadPoolExecutor

import pytest

from redlock_client import LockConfigError, LockError
from redlock_client.asyncio import Client as AsyncClient
from redlock_client.pottery import synchronize


def test_a_holder_enters_again_and_the_last_one_releases(client):
    same = client.lock("again", reentrant=True)
    with same:
        with same, client.lock("again", reentrant=True) as inner:
            assert inner.token == same.token
        assert same.owned() and client.holder("again").token == same.token
        with ThreadPoolExecutor() as pool:
            assert not pool.submit(same.acquire, blocking=False).result()
    with client.lock("again", blocking_timeout=5):
        pass


def test_a_task_enters_again_but_its_children_do_not(urls):
    async def main():
        client = AsyncClient(urls, node_timeout=2)

        async def child():
            return await client.lock("task again", reentrant=True).acquire(blocking=False)

        async with client.lock("task again") as outer:
            async with client.lock("task again", reentrant=True) as inner:
                assert inner.token == outer.token
            assert outer.owned() and not await asyncio.create_task(child())
            with pytest.raises(LockError, match="would wait for itself"):
                async with client.lock("task again"):
                    pass

    asyncio.run(asyncio.wait_for(main(), 20))


@pytest.mark.skipif(not hasattr(os, "fork"), reason="this system cannot fork")
def test_a_forked_child_does_not_enter_the_lock_of_its_parent(client):
    with client.lock("fork again"):
        child = os.fork()
        if child == 0:
            code = 1
            try:
                code = 2 * client.lock("fork again", reentrant=True).acquire(blocking=False)
            finally:
                os._exit(code)
        assert os.waitpid(child, 0)[1] == 0


@pytest.mark.parametrize(("outer", "inner"), [
    ({"names": "self"}, {"names": "self"}),
    ({"names": ["self", "more"]}, {"names": "self", "shared": True}),
    ({"names": "self", "shared": True}, {"names": "self", "reentrant": True}),
    ({"names": "self"}, {"names": ["self", "more"], "reentrant": True}),
    ({"names": "self", "permits": (1, 1)}, {"names": "self", "permits": (1, 1)}),
])
def test_a_holder_does_not_wait_for_itself(client, outer, inner):
    with client.lock(**outer) as held:
        with pytest.raises(LockError, match="would wait for itself"), client.lock(**inner):
            pass
        assert held.owned()


def test_the_decorator_names_and_renews_its_lock(client):
    @client.synchronized("order:{order.real}:{shop}", timeout=1)
    def ship(order, shop="main"):
        """Ships."""
        assert not client.lock(f"order:{order}:{shop}").acquire(blocking_timeout=2)
        return order

    @client.synchronized(lambda *accounts: [f"account:{one}" for one in accounts])
    def transfer(*accounts):
        return all(client.holder(f"account:{one}") for one in accounts)

    assert ship(order=7) == 7 and ship.__doc__ == "Ships."
    assert transfer(1, 2)


def test_the_decorator_leaves_annotations_unevaluated(client):
    @client.synchronized("order:{order}")
    def ship(order: OnlyForTheTypeChecker):  # noqa: F821
        return order

    assert ship(1) == 1


def test_the_decorators_let_one_task_run_at_a_time(client, urls):
    for decorator in (client.synchronized("decorated"), synchronize(key="decorated", masters=urls)):
        inside = []

        @decorator
        async def work(inside=inside):
            inside.append(1)
            await asyncio.sleep(0.02)
            count = len(inside)
            inside.pop()
            return count

        async def main(work=work):
            return await asyncio.gather(*(work() for _ in range(5)))

        assert asyncio.run(main()) == [1] * 5


def test_what_a_decorator_cannot_protect_is_refused(client):
    def generator():
        yield

    with pytest.raises(TypeError, match="generator"):
        client.synchronized("refused")(generator)
    with pytest.raises(TypeError, match="coroutine"):
        client.synchronized("refused")(lambda: asyncio.sleep(0))()
    with pytest.raises(LockConfigError, match="no parameter"):
        client.synchronized("refused:{id}")(lambda order: order)
    with pytest.raises(TypeError, match="ttl"):
        client.synchronized("refused", ttl=5)
