"""The cluster and its disturbances. Each returns only once the list of groups shows its effect."""
import itertools
import random
import sys
import time
from types import SimpleNamespace

from redis import RedisError

from groups import GROUPS, NODES, operate
from nodes import Cluster, wait_until

DISTURBANCES = ("split", "move", "merge", "kill")
TIMEOUT_S = 60
RETRY_S = 1
# The applications work this long under the new leaders before a killed node returns.
DOWNTIME_S = 2


class Disturber:
    """The applications connect to `gateway`. It is never killed, and hands over group 0 if it is elected there."""

    def __init__(self, binary, directory, cleanup):
        cluster = Cluster(binary, groups=GROUPS, nodes=NODES, directory=directory)
        cleanup.callback(cluster.stop)
        self.servers = cluster.servers
        self.servers.rebalance()
        self.nodes = {node.info()["raft_node_id"]: node for node in cluster.nodes}
        self.gateway_id, self.gateway = max(self.nodes.items())
        self.kills = itertools.count()
        self.settle()

    def groups(self):
        """Returns the groups by id, in the order of their slots."""
        rows = self.gateway.client.execute_command("RAFT.GROUP", "LIST")
        listed = (SimpleNamespace(**dict(zip(map(bytes.decode, row[::2]), row[1::2], strict=True))) for row in rows)
        return {group.id: group for group in listed}

    def wait_for_leaders(self, ids):
        wait_until("each group has a leader", lambda: all(
            group.quorum == b"yes" and group.leader_id in ids for group in self.groups().values()))
        if (first := self.groups()[0]).leader_id == self.gateway_id:
            heir = random.choice([id for id in first.voters if id in ids and id != self.gateway_id])
            self.change(f"TRANSFER 0 {heir}", lambda groups: groups[0].leader_id in ids - {self.gateway_id})

    def exits(self):
        return [f"node {id} (port {node.port}) exited with {node.process.returncode}"
                for id, node in self.nodes.items() if node.process.poll() is not None]

    def settle(self):
        self.servers.wait_until_caught_up()
        self.wait_for_leaders(set(self.nodes))

    def change(self, command, has_effect):
        """Gives a subcommand of RAFT.GROUP, and again after an error unless it has had its effect."""
        deadline = time.monotonic() + TIMEOUT_S
        while not has_effect(self.groups()):
            if time.monotonic() > deadline:
                sys.exit(f"not within {TIMEOUT_S} s: {command}")
            try:
                operate(self.gateway, "RAFT.GROUP", *command.split())
            except RedisError as error:
                print(f"    {command}: {error}")
                time.sleep(RETRY_S)
            else:
                wait_until(f"{command} shows in the list", lambda: has_effect(self.groups()))
        return command

    def split(self):
        listed = list(self.groups().values())
        [group] = random.choices(listed, [group.last_slot - group.first_slot for group in listed])
        slot = (group.first_slot + group.last_slot + 1) // 2
        return self.change(f"SPLIT {group.id} AT {slot}",
                           lambda groups: any(new.first_slot == slot for new in groups.values()))

    def move(self):
        # Group 0 is on all nodes, and so is a group that was split from it.
        group = random.choice([group for group in self.groups().values() if len(group.voters) < len(self.nodes)])
        source, target = random.choice(group.voters), random.choice([id for id in self.nodes if id not in group.voters])
        return self.change(f"MOVE {group.id} FROM {source} TO {target}",
                           lambda groups: {source, target} & set(groups[group.id].voters) == {target})

    def merge(self):
        # Without splits in between, merges would use up the groups.
        if len(self.groups()) < GROUPS:
            self.split()
        listed = list(self.groups().values())
        lower, upper = random.choice(list(itertools.pairwise(listed)))
        return self.change(f"MERGE {lower.id} {upper.id}",
                           lambda groups: upper.id not in groups and groups[lower.id].last_slot == upper.last_slot)

    def kill(self):
        """Kills and restarts the leader of group 0, and every other time that of any group."""
        led = [group for group in self.groups().values() if group.leader_id not in (0, self.gateway_id)]
        victim = (random.choice(led) if next(self.kills) % 2 else led[0]).leader_id
        self.nodes[victim].kill()
        self.wait_for_leaders(set(self.nodes) - {victim})
        time.sleep(DOWNTIME_S)
        self.nodes[victim].start()
        groups = (f"{group.id}" + ("" if self.gateway_id in group.voters + group.learners else " (not on the gateway)")
                  for group in led if group.leader_id == victim)
        return f"killed and restarted node {victim}, the leader of {', '.join(groups)}"
