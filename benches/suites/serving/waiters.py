"""Workers that wait in each blocking command, and a producer that adds one job at a time."""

import selectors
from functools import partial
from itertools import count
from typing import NamedTuple

from harness.processes import TIMEOUT_S, Failure, wait_until

from .work import Side, Turn, for_clients, repeating

COUNTS = (4, 500)


class Queue(NamedTuple):
    """`{job}` in a command is the number of the latest job."""

    wait: str
    add: str
    # What a worker sends before it waits again.
    finish: str = "PING"
    create: str = "PING"
    wakes_all: bool = False


PUSH, SCORE, APPEND = "RPUSH jobs {job}", "ZADD jobs 1 {job}", "XADD jobs MAXLEN 100 {job}-1 f v"
QUEUES = [
    Queue("BLPOP jobs 0", PUSH),
    Queue("BRPOP jobs 0", PUSH),
    Queue("BLMPOP 0 1 jobs LEFT", PUSH),
    Queue("BLMOVE jobs active LEFT RIGHT 0", PUSH, "LREM active 1 {job}"),
    Queue("BRPOPLPUSH jobs active 0", PUSH, "LREM active 1 {job}"),
    Queue("BLMOVEM jobs active LEFT RIGHT 0", PUSH, "LREM active 1 {job}"),
    Queue("BZPOPMIN jobs 0", SCORE),
    Queue("BZPOPMAX jobs 0", SCORE),
    Queue("BZMPOP 0 1 jobs MIN", SCORE),
    Queue("BZMOVE jobs active MIN 0", SCORE, "ZREM active {job}"),
    Queue("XREADGROUP GROUP g c BLOCK 0 STREAMS jobs >", APPEND, "XACK jobs g {job}-1", "XGROUP CREATE jobs g 0 MKSTREAM"),
    Queue("XREAD BLOCK 0 STREAMS jobs {job}-1", APPEND, wakes_all=True),
]


def words(command: str, job: int) -> list[str]:
    return command.format(job=job).split()


def workers(queue: Queue, side: Side, worker_count: int) -> Turn:
    node, jobs = side.start(), count(2)
    producer = node.connect()
    # The producer takes the first job itself, so that a server without the command refuses it here.
    producer.pipeline([words(queue.create, 1), words(queue.add, 1), words(queue.wait, 0), words(queue.finish, 1)])
    selector = node.stack.enter_context(selectors.DefaultSelector())
    for _ in range(worker_count):
        worker = node.connect()
        worker.send(words(queue.wait, 1))
        selector.register(worker.socket, selectors.EVENT_READ, worker)
    wait_until("all workers wait", lambda: node.info("clients")["blocked_clients"] == str(worker_count))

    def step() -> int:
        job, served = next(jobs), 0
        producer.call(*words(queue.add, job))
        while served < (worker_count if queue.wakes_all else 1):
            if not (ready := selector.select(TIMEOUT_S)):
                raise Failure("a job has reached no worker")
            for key, _ in ready:
                key.data.read()
                key.data.send(words(queue.finish, job), words(queue.wait, job))
                key.data.read()
            served += len(ready)
        return served

    return repeating(node, step)


WORKS = [work for queue in QUEUES
         for work in for_clients(queue.wait.split()[0] + " of {} workers", COUNTS, partial(workers, queue))]
