"""Workers of job queues on a cluster, through one follower, while leaders are killed and hang.

Usage: workers.py SERVER_BINARY [GROUPS]. Starts three nodes, then the workers of RQ, Celery and, with node
and BullMQ in NODE_PATH, BullMQ. No worker may exit, and every job must run.
"""
import importlib.util
import os
import shutil
import signal
import subprocess
import sys
import time

import redis

from nodes import HERE, Cluster, wait_until

JOBS = 10


def rq(port):
    from rq import Queue
    import worker_jobs

    command = [sys.executable, "-m", "rq.cli", "worker", "--url", f"redis://127.0.0.1:{port}", "rq"]
    queue = Queue("rq", connection=redis.Redis(port=port))
    return command, lambda numbers: [queue.enqueue(worker_jobs.note, "rq", n) for n in numbers]


def celery(port):
    import worker_jobs

    command = [sys.executable, "-m", "celery", "-A", "worker_jobs", "worker", "--pool", "solo",
               "--loglevel", "warning", "--without-gossip", "--without-mingle"]
    note = worker_jobs.note_by_celery
    return command, lambda numbers: [note.delay("celery", n) for n in numbers]


def bullmq(port):
    script = os.path.join(HERE, "bullmq.js")

    def add(numbers):
        subprocess.run(["node", script, "add", str(port), *map(str, numbers)], check=True, timeout=60)

    subprocess.run(["node", script, "flow", str(port)], check=True, timeout=60)
    return ["node", script, "work", str(port)], add


class Worker:
    """The worker process of a queue. `add` adds jobs for it."""

    def __init__(self, command, add, log):
        self.add, self.log = add, log
        with open(log, "wb") as file:
            self.process = subprocess.Popen(command, stdout=file, stderr=file, cwd=HERE)

    def check(self, when):
        """Fails if it has exited."""
        if self.process.poll() is not None:
            with open(self.log, errors="replace") as log:
                print(log.read()[-4000:])
            sys.exit(f"workers: exited: {when}")


def main(binary, groups="1"):
    cluster = Cluster(binary, groups=groups)
    leader = cluster.leader()
    follower = next(node for node in cluster.nodes if node is not leader)
    os.environ["WORKERS_PORT"] = str(follower.port)
    os.environ["PYTHONPATH"] = HERE
    sys.path.insert(0, HERE)
    workers = {}
    for name, start in (("rq", rq), ("celery", celery), ("bullmq", bullmq)):
        if name == "bullmq":
            there = shutil.which("node") and os.path.isdir(
                os.path.join(os.environ.get("NODE_PATH", ""), "bullmq"))
        else:
            there = importlib.util.find_spec(name)
        if not there:
            print(f"!!! SKIPPED: {name} is not installed")
            continue
        command, add = start(follower.port)
        workers[name] = Worker(command, add, os.path.join(follower.dir, f"{name}.log"))

    done = 0
    try:
        def work(after):
            nonlocal done
            for worker in workers.values():
                worker.add(range(done, done + JOBS))
            done += JOBS
            for name, worker in workers.items():
                def ran(name=name, worker=worker):
                    worker.check(f"{name} {after}")
                    return follower.client.scard(f"done:{name}") == done
                wait_until(f"the jobs of {name} run {after}", ran)

        work("at first")
        # The workers wait for jobs.
        time.sleep(1)
        leader.kill()
        cluster.leader()
        leader.start()
        wait_until("the killed node catches up", lambda: leader.info()["raft_caught_up"] == "yes")
        work("after the leader was killed")
        time.sleep(1)
        second = cluster.leader_other_than(follower)
        second.process.send_signal(signal.SIGSTOP)
        cluster.leader(but=second)
        work("while the last leader hangs")
        second.process.send_signal(signal.SIGCONT)
        work("after it goes on")
    finally:
        for worker in workers.values():
            worker.process.kill()
            worker.process.wait()
        cluster.stop()
    print(f"workers of {', '.join(workers)}: all jobs ran, nobody exited")


if __name__ == "__main__":
    main(*sys.argv[1:])
