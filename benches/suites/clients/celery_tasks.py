"""Sends empty Celery tasks to a prefork worker, as `Program` in ../loads.py orders.

A task reports its number through a pipe, so the broker sees only Celery's own commands.
"""

import os
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor

import redis
from celery import Celery

PROCESSES = 4
PRODUCERS = 4
# Tasks that are sent and have not run: twice what the worker prefetches.
BACKLOG = 2 * 4 * PROCESSES
TIMEOUT_S = 60


def application(url: str, queue: str) -> Celery:
    app = Celery("bench", broker=url)
    app.conf.task_default_queue = queue
    return app


def work(url: str, queue: str, reports: int) -> None:
    def report(number: int) -> None:
        os.write(reports, b"%d\n" % number)

    app = application(url, queue)
    app.task(name="report")(report)
    # Without the chatter between workers, those of the other servers are idle during a turn.
    app.worker_main(["--quiet", "worker", f"--concurrency={PROCESSES}", f"--hostname={queue}",
                     "--without-gossip", "--without-mingle", "--without-heartbeat"])


class Broker:
    """One node with its producers and its worker. A worker takes seconds to start, so it serves all turns."""

    def __init__(self, host: str, port: str) -> None:
        # Nodes of one cluster share their keys, so each has a queue of its own.
        url, self.queue = f"redis://{host}:{port}/0", f"bench-{port}"
        self.app, self.redis = application(url, self.queue), redis.Redis.from_url(url)
        self.changed = threading.Condition()
        self.sent = 0
        self.ran: list[int] = []
        reading, writing = os.pipe()
        # Celery warns at length when it runs as root.
        quiet = {**os.environ, "PYTHONWARNINGS": "ignore"}
        subprocess.Popen([sys.executable, "-B", __file__, url, self.queue, str(writing)], pass_fds=[writing],
                         stdin=subprocess.DEVNULL, stdout=sys.stderr, env=quiet)
        os.close(writing)
        threading.Thread(target=self.collect, args=[reading], daemon=True).start()
        self.run(0)
        self.check()

    def collect(self, reports: int) -> None:
        with open(reports) as lines:
            for line in lines:
                with self.changed:
                    self.ran.append(int(line))
                    self.changed.notify()

    def await_backlog(self, most: int) -> None:
        if not self.changed.wait_for(lambda: self.sent - len(self.ran) <= most, TIMEOUT_S):
            raise TimeoutError(f"only {len(self.ran)} of {self.sent} tasks have run")

    def produce(self, deadline: float) -> None:
        while True:
            with self.changed:
                self.await_backlog(BACKLOG - 1)
                number = self.sent
                self.sent += 1
            self.app.send_task("report", [number])
            if time.monotonic() >= deadline:
                return

    def run(self, seconds: float) -> int:
        with ThreadPoolExecutor(PRODUCERS) as pool:
            list(pool.map(self.produce, [time.monotonic() + seconds] * PRODUCERS))
        with self.changed:
            self.await_backlog(0)
        return self.sent

    def check(self) -> None:
        deadline = time.monotonic() + TIMEOUT_S
        while self.redis.exists(self.queue, "unacked"):
            if time.monotonic() > deadline:
                sys.exit("tasks are left in the queue, or were never acknowledged")
            time.sleep(0.02)
        with self.changed:
            runs = Counter(self.ran)
            for number in {*range(self.sent), *runs}:
                if runs[number] != 1 or number >= self.sent:
                    sys.exit(f"task {number} of {self.sent} ran {runs[number]} times")
            self.sent, self.ran = 0, []


def serve() -> None:
    brokers: dict[str, Broker] = {}
    for line in sys.stdin:
        order, *words = line.split()
        answer = "ok"
        if order == "prepare":
            broker = brokers[line] = brokers.get(line) or Broker(*words)
        elif order == "run":
            began = time.monotonic()
            answer = f"{broker.run(float(words[0]))} {time.monotonic() - began}"
        else:
            broker.check()
        print(answer, flush=True)


if __name__ == "__main__":
    if len(sys.argv) > 1:
        work(sys.argv[1], sys.argv[2], int(sys.argv[3]))
    else:
        serve()
