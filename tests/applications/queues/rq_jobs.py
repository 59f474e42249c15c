"""Adds jobs to RQ's default queue."""
from redis import Redis
from rq import Queue

from events import URL, produce, report

queue = Queue(connection=Redis.from_url(URL))


def submit(number):
    queue.enqueue(report, "done", "job", number)
    report("acknowledged", "job", number)


produce(submit)
