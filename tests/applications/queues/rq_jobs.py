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
# A job whose worker lost its connection at the wrong moment stays in one of these, and RQ does not run it.
for place in (queue.intermediate_queue, queue.started_job_registry, queue.failed_job_registry):
    for job in filter(None, map(queue.fetch_job, place.get_job_ids())):
        report("dropped", *job.args[1:])
