"""Prints locks per second with ZooKeeper's lock recipe: `kazoo_locks.py HOSTS CLIENTS SECONDS`.

Each client is a process with its own session. It acquires and releases its own lock.
"""

import logging
import multiprocessing
import sys
import time
from threading import Barrier

from kazoo.client import KazooClient

TIMEOUT_S = 60


def count_locks(hosts: str, number: int, seconds: float, ready: Barrier) -> int:
    logging.disable(logging.CRITICAL)
    client = KazooClient(hosts=hosts, timeout=10)
    client.start(timeout=TIMEOUT_S)
    lock = client.Lock(f"/lock/{number}", "me")
    # The first use creates the lock's path.
    with lock:
        pass
    ready.wait(TIMEOUT_S)
    until, count = time.monotonic() + seconds, 0
    while time.monotonic() < until:
        with lock:
            count += 1
    client.stop()
    return count


if __name__ == "__main__":
    hosts, clients, seconds = sys.argv[1], int(sys.argv[2]), float(sys.argv[3])
    with multiprocessing.Manager() as manager, multiprocessing.Pool(clients) as pool:
        ready = manager.Barrier(clients)
        print(sum(pool.starmap(count_locks, [(hosts, number, seconds, ready) for number in range(clients)], 1)) / seconds)
