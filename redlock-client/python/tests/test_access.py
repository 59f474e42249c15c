"""Waits that cannot succeed end, and long ones are logged."""

import asyncio

import pytest
from support import free_port, server

from redlock_client import Client, LockUnavailableError, pottery
from redlock_client.asyncio import Client as AsyncClient


def test_a_wrong_password_ends_a_wait_without_a_limit():
    with server("--requirepass", "secret") as port:
        url = f"redis://:wrong@127.0.0.1:{port}"
        for acquire in (
            Client(url).lock("k").__enter__,
            lambda: asyncio.run(AsyncClient(url).lock("k").acquire()),
            pottery.Redlock(key="k", masters=[url]).acquire,
        ):
            with pytest.raises(LockUnavailableError, match="WRONGPASS"):
                acquire()


def test_a_long_wait_for_unreachable_servers_is_logged_once(caplog):
    url = f"redis://127.0.0.1:{free_port()}"

    async def both():
        in_thread = asyncio.to_thread(Client(url).lock("thread", blocking_timeout=5).acquire)
        in_task = AsyncClient(url).lock("task", blocking_timeout=5).acquire()
        return await asyncio.gather(in_thread, in_task, return_exceptions=True)

    assert [type(result) for result in asyncio.run(both())] == [LockUnavailableError] * 2
    assert sorted(text.split('"')[1] for text in caplog.messages if url in text) == ["task", "thread"]


def test_new_servers_count_only_together():
    with server() as one, server() as other:
        urls = [f"redis://127.0.0.1:{port}" for port in (one, other, free_port())]
        assert Client(urls[:2], node_timeout=2).lock("both", 600, renew=False).acquire(False)
        with pytest.raises(LockUnavailableError, match=r"do not count for another \d+"):
            Client(urls, node_timeout=2).lock("k", 600).acquire(False)
