"""Adds jobs to RQ's default queue."""
from redis import Redis
from rq import Queue

from events import URL, produce, report

queue = Queue(connection=Redis.from_url(URL, socket_timeout=10))


def submit(number):
    queue.enqueue(report, "done", "job", number)
    report("acknowledged", "job", number)


# The worker forks and connects anew for each job.
produce(submit, interval_s=1.5)
