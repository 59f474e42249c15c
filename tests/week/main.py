"""Ages a cluster by lone writes to constant data, and checks that its memory does not depend on its age.

Whatever a node allocates and does not charge counts as data, so this finds any forgotten buffer. Counts matter here and
times do not, so the files are on tmpfs.
"""

import argparse
import os
import sys
import tempfile
import time
from contextlib import ExitStack
from pathlib import Path

from applications import check_backup, run_jobs_and_locks
from harness.processes import Failure, unwind_on_signals, wait_until
from load import Load, fill
from stores import OLD_CHAIN
from subject import Subject
from watch import MIB, Watch

OWN_NETWORK = "HOLDFAST_WEEK_HAS_NAMESPACE"
SNAPSHOTS_MIN = 3


def say(text):
    print(f"{time.strftime('%T')}  {text}", flush=True)


class Week:
    def __init__(self, subject, watch, writes):
        self.subject = subject
        self.watch = watch
        self.load = Load(subject, watch.check)
        self.writes = writes

    def write(self, tenths, what):
        say(f"{self.load.count:,} writes so far; now {what}")
        self.load.run(self.writes * tenths // 10)

    def write_until(self, what, holds):
        say(f"{self.load.count:,} writes so far; now until {what}")
        limit = self.load.count + 4 * self.writes
        while not holds():
            if self.load.count > limit:
                raise Failure(f"not within {4 * self.writes:,} writes: {what}")
            self.load.run(500)

    def snapshot_the_backup(self):
        subject, store = self.subject, self.subject.store
        known = len(store.names("snapshots"))
        subject.leader().ask("CONFIG", "SET", "backup-interval", "1")
        self.write_until("the backup has a new snapshot", lambda: len(store.names("snapshots")) > known)
        subject.leader().ask("CONFIG", "SET", "backup-interval", "6h")

    def restart(self, node):
        began = time.monotonic()
        self.subject.start(node)
        took_s = time.monotonic() - began
        say(f"{node.address} serves again after {took_s:.1f} s")

    def run(self):
        subject, store, watch = self.subject, self.subject.store, self.watch
        self.write(1, "undisturbed")
        chains = store.names("records")
        with store.away():
            self.write(2, "the store is away")
        self.write_until("the backup has caught up", subject.is_backed_up)
        if store.names("records") != chains:
            raise Failure("the outage of the store has left a gap in the backup")
        self.write(2, "undisturbed")
        self.write_until(f"each node has made {SNAPSHOTS_MIN} snapshots by itself", lambda: watch.snapshots() >= SNAPSHOTS_MIN)

        leader = subject.leader()
        with watch.without(leader):
            if "raft_last_index" in (raft := leader.info("raft")):
                say(f"the leader dies {int(raft['raft_last_index']) - int(raft['raft_snapshot_index']):,} entries after its snapshot")
            leader.kill()
            self.restart(leader)
        self.write(1, "after a restart")
        if len(subject.nodes) > 1:
            follower = subject.deployment.follower()
            with watch.without(follower):
                follower.kill()
                self.write(1, "a follower is down")
                self.restart(follower)
            subject.leader().ask("RAFT.TRANSFER_LEADER", follower.info("raft")["raft_node_id"])
            self.write(1, "after a transfer")

        # A week leaves one segment for about 250 writes, but this run must stand for more than its writes.
        store.add_old_segments(min(self.writes, 240_000))
        self.snapshot_the_backup()
        wait_until("the old segments are pruned", lambda: not store.names(OLD_CHAIN))
        self.snapshot_the_backup()
        self.write_until("the week is over", lambda: self.load.count >= self.writes)


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("server")
    parser.add_argument("--members", type=int, choices=(0, 1, 3), default=3, help="0 for a single server with its journal")
    parser.add_argument("--maxmemory", type=int, default=128, metavar="MIB")
    parser.add_argument("--writes", type=int, default=2_000_000)
    parser.add_argument("--s3", metavar="WEED", help="back up to this program of SeaweedFS, and not to a folder")
    options, directives = parser.parse_known_args()
    if OWN_NETWORK not in os.environ:
        # The files name fixed ports, and no loopback addresses.
        command = ["unshare", "--map-root-user", "--net", sys.executable, "-B", *sys.argv]
        os.execvpe(command[0], command, {**os.environ, OWN_NETWORK: "1"})
    unwind_on_signals()
    with ExitStack() as stack:
        directory = stack.enter_context(tempfile.TemporaryDirectory(dir=os.environ.get("HOLDFAST_MEMORY_DIR", "/dev/shm")))
        subject = Subject(stack, Path(directory), options, directives)
        say(f"filling nine tenths of {options.maxmemory} MiB")
        fill(subject, options.maxmemory * MIB * 9 // 10)
        with Watch(subject.nodes, options.maxmemory * MIB) as watch:
            week = Week(subject, watch, options.writes)
            week.run()
        say(f"{week.load.count:,} writes, and none refused")
        for line in watch.report():
            say(line)
        run_jobs_and_locks(subject)
        check_backup(subject)
        say("BullMQ and SET NX locks work, and the backup restores the same data")


if __name__ == "__main__":
    try:
        main()
    except Failure as failure:
        sys.exit(f"FAILED: {failure}")
