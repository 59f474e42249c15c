"""The shortest hold, and classic keys."""

import time

import pytest
import redis
from support import server

from redlock_client import Client, LockUnsupportedError
from redlock_client.redis_py import Lock


def test_a_lock_that_is_released_early_stays_taken(client):
    with client.lock("hold:long", timeout=5, at_least=600) as lock:
        pass
    assert not lock.owned()
    assert not client.lock("hold:long").acquire(blocking=False)

    began = time.monotonic()
    with client.lock("hold:short", timeout=600, at_least=0.5):
        pass
    with client.lock("hold:short", blocking_timeout=20):
        assert time.monotonic() - began >= 0.5


def test_a_shortest_hold_implies_a_short_wait(client):
    with client.lock("hold:once", at_least=7):
        pass
    assert not client.lock("hold:once", at_least=7).acquire()
    assert client.lock("hold:once", at_least=7, renew=False).acquire(blocking_timeout=30)


def test_redis_py_can_read_a_classic_lock(urls):
    classic = Client(urls[:1], node_timeout=2, classic=True)
    theirs = redis.Redis.from_url(urls[0]).lock("classic")
    with Lock(classic, "classic", timeout=60) as lock:
        assert lock.token is None
        assert theirs.locked()
        assert not theirs.acquire(blocking=False)
    assert not theirs.locked()
    with pytest.raises(LockUnsupportedError):
        classic.lock("classic", fenced=True).acquire()


def test_a_server_that_evicts_needs_best_effort():
    with server("--maxmemory", "1gb", "--maxmemory-policy", "allkeys-lru") as port:
        url = f"redis://127.0.0.1:{port}"
        with pytest.raises(LockUnsupportedError, match="best_effort=True"):
            Lock(url, "k").acquire()
        with Lock(url, "k", best_effort=True), Client(url, classic=True, best_effort=True).lock("other"):
            pass
