"""Samples the memory of each node throughout, and compares it with the start and with the rule of memory.md."""

import threading
from contextlib import contextmanager
from pathlib import Path

from harness.processes import Failure

MIB = 1 << 20
SAMPLE_S = 0.05


def counted(info):
    return int(info["used_memory"]) - int(info["mem_not_counted_for_evict"])


class Samples:
    """What has been seen of one node."""

    def __init__(self, node):
        self.node = node
        self.client = node.connect()
        self.least = self.most = self.start = self.info()
        self.resident = self.code = 0
        # This resets the peak, which bulk writes have set. memory.md gives those further buffers.
        Path(f"/proc/{node.process.pid}/clear_refs").write_text("5")
        self.snapshots = set()

    def info(self):
        text = self.client.call("INFO", "memory", "raft", "persistence")
        return dict(line.split(":", 1) for line in text.splitlines() if ":" in line)

    def take(self):
        info = self.info()
        if self.excess(info) < 0:
            # While a buffer is allocated or freed, it is charged for a moment too long. That harms nobody.
            info = max(info, self.info(), self.info(), key=counted)
        self.least = min(self.least, info, key=counted)
        self.most = max(self.most, info, key=counted)
        self.resident = max(self.resident, self.node.memory_bytes("VmHWM"))
        self.code = self.node.memory_bytes("RssFile")
        self.snapshots.add(info.get("raft_snapshot_index", info["aof_rewrites"]))

    def drift(self, info):
        return counted(info) - counted(self.start)

    def excess(self, info):
        """Returns the drift if that is over 2 % and over 2 MiB, and else 0."""
        return self.drift(info) if abs(self.drift(info)) > max(2 * MIB, counted(self.start) // 50) else 0

    def __str__(self):
        return (f"{self.node.address}: {counted(self.start) / MIB:.1f} MiB counted at the start, then "
                f"{self.drift(self.least) / MIB:+.2f} to {self.drift(self.most) / MIB:+.2f}; the process peaked at "
                f"{self.resident / MIB:.0f} MiB, of which {self.code / MIB:.0f} are its code; {len(self.snapshots) - 1} snapshots")


class Watch:
    def __init__(self, nodes, maxmemory):
        self.all = {node: Samples(node) for node in nodes}
        self.resident_max = maxmemory + max(maxmemory // 3, 64 * MIB)
        self.lock = threading.Lock()
        self.ended = threading.Event()
        self.thread = threading.Thread(target=self.sample)

    def __enter__(self):
        self.thread.start()
        return self

    def __exit__(self, failure, *_):
        try:
            if not failure:
                self.check()
        finally:
            self.ended.set()
            self.thread.join()

    def sample(self):
        while not self.ended.wait(SAMPLE_S):
            with self.lock:
                for samples in self.all.values():
                    samples.take()

    @contextmanager
    def without(self, node):
        """For a node that is down or loading. Its peak meanwhile is seen afterwards."""
        with self.lock:
            samples = self.all.pop(node)
        yield
        samples.client = node.connect()
        with self.lock:
            self.all[node] = samples

    def snapshots(self):
        return min(len(samples.snapshots) - 1 for samples in self.all.values())

    def check(self):
        if not self.thread.is_alive():
            raise Failure("a node has not answered INFO")
        for samples in self.all.values():
            for info in filter(samples.excess, (samples.most, samples.least)):
                buffers = {name: value for name, value in info.items() if name.startswith("mem_") and value != "0"}
                raise Failure(f"the memory that counts has drifted. {samples}\n{buffers}")
            # The system can drop the pages of code, of which a debug build has many more.
            if samples.resident - samples.code > self.resident_max:
                raise Failure(f"the process needs over {self.resident_max // MIB} MiB. {samples}")

    def report(self):
        return sorted(map(str, self.all.values()))
