"""redis-py's Sentinel client finds the leader of a cluster, and the next one after it is killed.

Usage: sentinel.py SERVER_BINARY
"""
import sys

from redis.sentinel import Sentinel

from workers import Cluster, wait_until


def check(name, got, want=True):
    if got != want:
        sys.exit(f"Sentinel: {name}: got {got!r}, expected {want!r}")


def main():
    cluster = Cluster(sys.argv[1])
    try:
        for node in cluster.nodes:
            node.client.config_set("sentinel", "yes")
        nodes = [("127.0.0.1", node.port) for node in cluster.nodes]
        sentinel = Sentinel(nodes, min_other_sentinels=2, socket_timeout=1)
        leader = cluster.leader()
        place = ("127.0.0.1", leader.port)
        check("the leader", sentinel.discover_master("mymaster"), place)
        others = sorted(node for node in nodes if node != place)
        check("the followers", sorted(sentinel.discover_slaves("mymaster")), others)
        master = sentinel.master_for("mymaster", socket_timeout=1)
        check("a write", master.set("k", "before"))
        replica = sentinel.slave_for("mymaster", socket_timeout=1)
        check("a read of a follower", replica.get("k"), b"before")
        leader.process.kill()
        wait_until("the next leader takes a write", lambda: master.set("k", "after"))
        follower = cluster.leader(but=leader)
        check("the next leader", sentinel.discover_master("mymaster"), ("127.0.0.1", follower.port))
        check("the value there", follower.client.get("k"), b"after")
    finally:
        cluster.stop()


main()
