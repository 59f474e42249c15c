"""Compares uncontended locks with those of redis-py and pottery: `compare.py ROUNDS SECONDS URL…`.

Prints for each how many locks it acquires and releases per second, as the median of some short rounds.
Build with `maturin develop --release` first, and install redis and pottery.
"""

import statistics
import sys
import time
from collections.abc import Callable
from typing import Any

import pottery
import redis
from redlock_client import Client

ROUNDS = int(sys.argv[1])
SECONDS = float(sys.argv[2])


def rate(make: Callable[[], Any]) -> float:
    count, end = 0, time.monotonic() + SECONDS
    while time.monotonic() < end:
        lock = make()
        assert lock.acquire()
        lock.release()
        count += 1
    return count / SECONDS


def main(urls: list[str]) -> None:
    servers = [redis.Redis.from_url(url) for url in urls]
    one, all_of_them = Client(urls[0], node_timeout=2), Client(urls, node_timeout=2)
    ways: dict[str, Callable[[], Any]] = {
        "redis.lock, one server": lambda: servers[0].lock("a", timeout=10),
        "redlock_client, one server": lambda: one.lock("b"),
        f"pottery, {len(urls)} servers": lambda: pottery.Redlock(key="c", masters=set(servers)),
        f"redlock_client, {len(urls)} servers": lambda: all_of_them.lock("d"),
    }
    rates: dict[str, list[float]] = {name: [] for name in ways}
    for _ in range(ROUNDS):
        # One after the other in each round, so that a busy moment does not hit only one.
        for name, make in ways.items():
            rates[name].append(rate(make))
    medians = [(name, statistics.median(found)) for name, found in rates.items()]
    for (peer, theirs), (name, ours) in zip(medians[::2], medians[1::2]):
        print(f"{peer}: {theirs:.0f}; {name}: {ours:.0f} per second: {ours / theirs:.2f} times as many")


main(sys.argv[3:])
