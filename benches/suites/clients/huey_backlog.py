"""A task of huey, with default settings. `main` is the producer that jobs/queues.py describes."""

import os
import sys
import time

from huey import RedisHuey

huey = RedisHuey("backlog", url=f"{os.environ['REDIS_URL']}?ssl_ca_certs={os.environ['BENCH_CA']}")


def work(number: int) -> None:
    time.sleep(float(os.environ["JOB_S"]))
    with open(os.environ["RUNS"], "a") as runs:
        runs.write(f"{number} {time.monotonic()}\n")


task = huey.task()(work)


def main() -> None:
    for command, *bounds in map(str.split, sys.stdin):
        if command == "add":
            # One by one, tasks would be added more slowly than the worker takes them.
            messages = [huey.serialize_task(task.s(number)) for number in range(*map(int, bounds))]
            huey.storage.conn.lpush(huey.storage.queue_key, *messages)
        print("ok", flush=True)
