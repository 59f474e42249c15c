"""Has RQ workers drain a queue of empty jobs, as `Program` in ../loads.py orders: `rq_workers.py WORKERS`.

A job returns the time at which it ran, so that the start and the end of a worker are not counted. Workers do not fork
for each job.
"""

import multiprocessing
import os
import sys

from redis import Redis
from rq import Queue, SimpleWorker

# The jobs for each worker and second. A turn lasts until all are done.
JOBS_PER_S = 20


def connect(host: str, port: str, variant: str = "") -> Redis:
    if variant in ("tls", "native"):
        return Redis(host, int(port), password=os.environ["BENCH_PASSWORD"], ssl=True, ssl_ca_certs=os.environ["BENCH_CA"])
    return Redis(host, int(port))


def work(server: list[str]) -> None:
    SimpleWorker(["default"], connection=connect(*server)).work(burst=True, logging_level="WARNING")


def run(server: list[str], workers: int, seconds: float) -> str:
    count = workers * max(2, round(JOBS_PER_S * seconds))
    jobs = Queue(connection=connect(*server)).enqueue_many([Queue.prepare_data("time.time") for _ in range(count)])
    processes = [multiprocessing.Process(target=work, args=[server]) for _ in range(workers)]
    for process in processes:
        process.start()
    for process in processes:
        process.join()
    times = [ran_at for job in jobs if (ran_at := job.return_value())]
    if len(times) != count:
        sys.exit(f"only {len(times)} of {count} jobs have a result")
    return f"{count - 1} {max(times) - min(times)}"


def serve(workers: int) -> None:
    server: list[str] = []
    for line in sys.stdin:
        order, *words = line.split()
        if order == "prepare":
            server = words
        print(run(server, workers, float(words[0])) if order == "run" else "ok", flush=True)


if __name__ == "__main__":
    serve(int(sys.argv[1]))
