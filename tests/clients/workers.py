"""Workers of job queues on a cluster, through one follower, while leaders are killed and hang.

Usage: workers.py SERVER_BINARY [GROUPS]. Starts three nodes, then the workers of RQ, Celery and, with node
and BullMQ in NODE_PATH, BullMQ. No worker may exit, and every job must run.
"""
import importlib.util
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time

import redis

JOBS = 10
HERE = os.path.dirname(os.path.abspath(__file__))


def free_port(start=[24000 + os.getpid() % 3000]):
    while True:
        start[0] += 1
        with socket.socket() as s:
            if s.connect_ex(("127.0.0.1", start[0])) != 0:
                return start[0]


def wait_until(what, check, limit=60):
    end = time.monotonic() + limit
    while time.monotonic() < end:
        try:
            if check():
                return
        except redis.RedisError:
            pass
        time.sleep(0.05)
    sys.exit(f"not within {limit} s: {what}")


class Node:
    def __init__(self, binary, options):
        self.options = options
        self.binary, self.port, self.raft_port = binary, free_port(), free_port()
        self.dir = tempfile.mkdtemp(prefix="holdfast-workers-")
        self.client = redis.Redis(port=self.port, socket_timeout=30)
        self.start()

    def start(self):
        with open(os.path.join(self.dir, "log"), "ab") as log:
            self.process = subprocess.Popen(
                [self.binary, "--port", str(self.port), "--raft", "yes", "--raft-port",
                 str(self.raft_port), "--raft-secret", "workers", "--dir", self.dir, *self.options],
                stdout=log, stderr=log)
        wait_until("a node starts", self.client.ping)

    def info(self):
        return self.client.info("raft")


class Cluster:
    def __init__(self, binary, *options, groups="1"):
        self.nodes = [Node(binary, options) for _ in range(3)]
        self.nodes[0].client.execute_command("RAFT.CLUSTER", "INIT", "GROUPS", groups)
        for node in self.nodes[1:]:
            node.client.execute_command("RAFT.CLUSTER", "JOIN", f"127.0.0.1:{self.nodes[0].port}")

    def leader(self, but=None):
        found = []

        def look():
            for node in self.nodes:
                if node is not but and node.process.poll() is None:
                    seen = node.info()
                    if seen["raft_role"] == "leader" and seen["raft_quorum"] == "yes":
                        found.append(node)
            return found

        wait_until("a node leads", look)
        return found[-1]

    def leader_other_than(self, node):
        """Returns the leader. If that is `node`, it hands over first."""
        while (leader := self.leader()) is node:
            wait_until("the leader hands over",
                       lambda: node.client.execute_command("RAFT.TRANSFER_LEADER"))
        return leader

    def stop(self):
        for node in self.nodes:
            node.process.kill()
            node.process.wait()
            shutil.rmtree(node.dir, ignore_errors=True)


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
                def ran():
                    worker.check(f"{name} {after}")
                    return follower.client.scard(f"done:{name}") == done
                wait_until(f"the jobs of {name} run {after}", ran)

        work("at first")
        # The workers wait for jobs.
        time.sleep(1)
        leader.process.kill()
        leader.process.wait()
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
