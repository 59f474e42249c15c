"""A task of Celery, with the settings of docs/using/connect.md. As a program it is the producer that jobs/queues.py describes."""

import os
import socket
import ssl
import sys
import time
from concurrent.futures import ThreadPoolExecutor

from celery import Celery
from kombu.transport.redis import Transport

# One producer would add tasks hardly faster than the worker takes them.
PRODUCERS = 8

keepalive = {socket.TCP_KEEPIDLE: 5, socket.TCP_KEEPINTVL: 2, socket.TCP_KEEPCNT: 3, socket.TCP_USER_TIMEOUT: 10_000}
app = Celery("celery_backlog", broker=os.environ["REDIS_URL"])
app.conf.broker_use_ssl = {"ssl_ca_certs": os.environ["BENCH_CA"], "ssl_cert_reqs": ssl.CERT_REQUIRED}
app.conf.broker_transport_options = {
    "socket_timeout": 10, "socket_connect_timeout": 3, "visibility_timeout": 10,
    "socket_keepalive": True, "socket_keepalive_options": keepalive}
app.conf.task_acks_late = True
Transport.connection_errors += (AttributeError,)


def work(number: int) -> None:
    time.sleep(float(os.environ["JOB_S"]))
    with open(os.environ["RUNS"], "a") as runs:
        runs.write(f"{number} {time.monotonic()}\n")


task = app.task(work, name="work")


def add(numbers: range) -> None:
    with app.connection_for_write() as connection:
        for number in numbers:
            task.apply_async((number,), connection=connection, retry=False)


def main() -> None:
    for command, *bounds in map(str.split, sys.stdin):
        if command == "add":
            numbers = range(*map(int, bounds))
            with ThreadPoolExecutor(PRODUCERS) as threads:
                list(threads.map(add, (numbers[nth::PRODUCERS] for nth in range(PRODUCERS))))
        else:
            # A worker makes this call only every 100 s.
            with app.connection_for_write() as connection:
                connection.default_channel.qos.restore_visible(interval=1)
        print("ok", flush=True)


if __name__ == "__main__":
    main()
