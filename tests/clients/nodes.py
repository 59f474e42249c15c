"""The nodes and the cluster of tests/harness as the tests of clients use them: each with a client of redis-py."""
import atexit
import os
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

import redis
from harness import deployments, network, processes

HERE = os.path.dirname(os.path.abspath(__file__))


def wait_until(what, check, limit=60):
    def holds():
        try:
            return check()
        except redis.RedisError as error:
            raise processes.Failure(repr(error)) from None

    try:
        processes.wait_until(what, holds, limit)
    except processes.Failure as failure:
        sys.exit(str(failure))


class Node:
    def __init__(self, server):
        self.server, self.port, self.dir = server, int(server.port), server.log.parent
        self.start, self.kill = server.start, server.kill
        # Its users read maps as flat lists, and redis-py 8 would choose RESP3.
        self.client = redis.Redis(server.host.address, self.port, socket_timeout=30, protocol=2)

    @property
    def process(self):
        return self.server.process

    def info(self):
        return self.client.info("raft")


class Cluster:
    """Its nodes end at `stop` or with the program. So do their files, unless they are given a `directory`."""

    def __init__(self, binary, *options, groups=1, nodes=network.NODES, directory=None):
        stack = ExitStack()
        self.stop = atexit.register(stack.close)
        # The nodes have process groups of their own, so a signal to ours does not reach them.
        processes.unwind_on_signals()
        directory = directory or stack.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-clients-"))
        site = deployments.Site(stack, Path(directory), network.loopback(nodes))
        self.servers = deployments.Cluster(site, [binary, *options], int(groups))
        self.nodes = [Node(server) for server in self.servers.nodes]

    def leader(self, but=None):
        leader = self.servers.leader(but and but.server)
        return next(node for node in self.nodes if node.server is leader)

    def leader_other_than(self, node):
        """Returns the leader. If that is `node`, it hands over first."""
        while (leader := self.leader()) is node:
            wait_until("the leader hands over", lambda: node.client.execute_command("RAFT.TRANSFER_LEADER"))
        return leader
