"""A job of RQ in two queues, with the settings of docs/using/connect.md.

`rq_backlog.py WORKERS` runs that many workers. Without an argument it is the producer that jobs/queues.py describes.
"""

import multiprocessing
import os
import socket
import sys
import time

from redis import Redis
from redis.backoff import ConstantBackoff
from redis.retry import Retry
from rq import Queue, Worker

QUEUES = ["high", "low"]


def connect() -> Redis:
    keepalive = {socket.TCP_KEEPIDLE: 5, socket.TCP_KEEPINTVL: 2, socket.TCP_KEEPCNT: 3, socket.TCP_USER_TIMEOUT: 10_000}
    return Redis.from_url(os.environ["REDIS_URL"], ssl_ca_certs=os.environ["BENCH_CA"], socket_connect_timeout=3,
                          retry=Retry(ConstantBackoff(1), -1), socket_keepalive=True, socket_keepalive_options=keepalive)


def work(number: int) -> None:
    time.sleep(float(os.environ["JOB_S"]))
    with open(os.environ["RUNS"], "a") as runs:
        runs.write(f"{number} {time.monotonic()}\n")


def serve() -> None:
    Worker(QUEUES, connection=connect()).work(logging_level="WARNING")


def produce() -> None:
    for command, *bounds in map(str.split, sys.stdin):
        if command == "add":
            jobs = [Queue.prepare_data("rq_backlog.work", (number,)) for number in range(*map(int, bounds))]
            with connect() as redis:
                for nth, name in enumerate(QUEUES):
                    Queue(name, connection=redis).enqueue_many(jobs[nth::len(QUEUES)])
        print("ok", flush=True)


if __name__ == "__main__":
    if len(sys.argv) > 1:
        for _ in range(int(sys.argv[1])):
            multiprocessing.Process(target=serve).start()
    else:
        produce()
