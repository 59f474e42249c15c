"""Constant data, and lone writes of several kinds that leave its size as it is."""

import random

from harness.processes import wait_until
from watch import counted

VALUE_LEN = 100
# The members of each collection, and the keys that are overwritten.
SMALL = 1000
# The load changes its node after this many writes, with a new connection.
TURN = 2000


def lone_writes(nth):
    member = random.randrange(SMALL)
    value = f"{nth:0{VALUE_LEN}}"
    return [
        ("INCR", "counter"),
        ("SET", f"key:{member:012}", value),
        ("HSET", "hash", member, nth),
        ("ZADD", "sorted", nth, member),
        ("LPUSH", "queue:jobs", value),
        ("BRPOP", "queue:jobs", 1),
        ("XADD", "stream", "MAXLEN", SMALL, "*", "n", nth),
        ("SET", f"session:{nth}", 1, "NX", "PX", 20),
        ("LOCK.ACQUIRE", f"lock:{nth}", "owner", 20),
        ("EVAL", f"return redis.call('incr', KEYS[1]) + {nth // 100}", 1, "counter"),
    ]


def snapshot(node):
    """A single server's rewrite may still be under way afterwards."""
    def saved():
        return int(node.info("raft").get("raft_snapshot_index", 0))

    def ask_and_wait():
        enough = min(last, saved() + 1)
        wait_until("a snapshot begins", lambda: node.ask("BGREWRITEAOF"))
        wait_until("it is written", lambda: saved() >= enough)

    last = int(node.info("raft").get("raft_applied_index", 0))
    ask_and_wait()
    # A member begins none while it writes one by itself, and that one may lack the last writes.
    while saved() < last:
        ask_and_wait()


def fill(subject, goal_bytes):
    """Fills the nodes in bulk, and has them make a snapshot, which only lone writes follow."""
    leader = subject.leader()
    with leader.connected() as client:
        client.pipeline(write for nth in range(SMALL) for write in lone_writes(100 * nth) if write[0] not in ("LPUSH", "BRPOP"))
        count = 0
        while (missing := goal_bytes - counted(leader.info("memory"))) > 0:
            step = missing // (4 * VALUE_LEN) + 100
            client.repeat(step, f"'set', string.format('key:%012d', {count} + n), string.rep('v', {VALUE_LEN})")
            count += step
    subject.deployment.settle()
    for node in subject.nodes:
        snapshot(node)
    subject.deployment.rest()
    wait_until("the backup has the data", subject.is_backed_up)


class Load:
    def __init__(self, subject, check):
        self.subject = subject
        self.check = check
        self.count = 0

    def run(self, count):
        """Any error reply fails the run. One turn in four is at a follower, if there is one."""
        end = self.count + count
        while self.count < end:
            leader = self.subject.leader()
            followers = [node for node in self.subject.nodes if node is not leader and node.is_running()]
            node = random.choice(followers) if followers and self.count // TURN % 4 == 3 else leader
            turn_end = min(end, self.count + TURN)
            with node.connected() as client:
                while self.count < turn_end:
                    for write in lone_writes(self.count):
                        client.call(*write)
                        self.count += 1
            self.check()
