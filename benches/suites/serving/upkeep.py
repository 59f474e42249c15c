"""What a server does beside its commands: feeding a replica, expiring, evicting, saving, loading, and checking leases."""

import time
from itertools import count

from harness.deployments import REPLICATION, Node
from harness.processes import wait_until

from .work import Side, Turn, Work, ask_each, for_clients, repeating

COUNTS = (1, 50)
LARGE_LEN = 200_000
HASH_LEN = 20_000
EXPIRING_KEYS = 2_000
LEASED_KEYS = 5_000
# A member with a TTL of 1 ms has expired after this time.
EXPIRY_S = 0.002


def with_replica(side: Side) -> Node:
    node = side.start(*REPLICATION)
    replica = side.start("--replicaof", node.host.address, node.port)
    wait_until("the replica is in sync", lambda: replica.info("replication")["master_link_status"] == "up")
    return node


def writing(node: Node, client_count: int, value: str, keys: int) -> Turn:
    clients, numbers = [node.connect() for _ in range(client_count)], count()
    return repeating(node, lambda: ask_each(clients, lambda: ["SET", f"new:{next(numbers) % keys}", value]))


def replicating(side: Side, client_count: int) -> Turn:
    return writing(with_replica(side), client_count, "value", keys=1000)


def evicting(side: Side, client_count: int) -> Turn:
    node = side.start("--maxmemory", "32mb", "--maxmemory-policy", "allkeys-lru")
    value = "v" * 1000
    node.connect().pipeline(["SET", f"old:{nth}", value] for nth in range(40_000))
    return writing(node, client_count, value, keys=1 << 30)


def expiring_inside(side: Side, add: list[str], expire: list[str], length: int) -> Turn:
    """In each step, a new member of the collection `k` gets a short TTL. `{}` in the commands stands for a member."""
    node, numbers = with_replica(side), count(length)
    client = node.connect()
    client.pipeline([word.format(nth) for word in add] for nth in range(length))

    def step() -> int:
        nth = next(numbers)
        client.pipeline([word.format(nth) for word in command] for command in (add, expire))
        time.sleep(EXPIRY_S)
        return 1

    step()
    return repeating(node, step)


def expiring_member(side: Side) -> Turn:
    return expiring_inside(side, "SADD k m{}".split(), "SPEXPIRE k 1 MEMBERS 1 m{}".split(), side.bench.scaled(LARGE_LEN))


def expiring_field(side: Side) -> Turn:
    return expiring_inside(side, "HSET k m{} v".split(), "HPEXPIRE k 1 FIELDS 1 m{}".split(), side.bench.scaled(HASH_LEN))


def expiring_keys(side: Side) -> Turn:
    node = side.start()
    client = node.connect()

    def step() -> int:
        client.pipeline(["SET", f"k:{nth}", "v", "PX", 1] for nth in range(EXPIRING_KEYS))
        wait_until("the keys have expired", lambda: client.call("DBSIZE") == 0)
        return EXPIRING_KEYS

    return repeating(node, step)


def saved(side: Side) -> tuple[Node, int]:
    """Returns a server that has saved its keys, and their number."""
    node, keys = side.start(), side.bench.scaled(LARGE_LEN)
    client = node.connect()
    client.repeat(keys // 2, "'SET', 'string:' .. padded, string.rep(padded, 8)")
    client.repeat(keys // 2, "'HSET', 'hash:' .. padded, 'name', padded, 'visits', n")
    client.call("SAVE")
    return node, keys


def saving(side: Side) -> Turn:
    node, keys = saved(side)

    def step() -> int:
        node.ask("SAVE")
        return keys

    return repeating(node, step)


def loading(side: Side) -> Turn:
    node, keys = saved(side)

    def turn(_: float) -> float:
        node.kill()
        node.start()
        wait_until("the keys are loaded", lambda: node.info("persistence")["loading"] == "0")
        return node.processor_s() * 1e6 / keys

    return turn


def tying(side: Side) -> Turn:
    node, keys = side.start(), side.bench.scaled(LEASED_KEYS)
    client = node.connect()
    client.call("ACL", "SETUSER", "worker", "on", "nopass", "+@all", "~a:*", "~b:*")
    client.call("AUTH", "worker", "any")

    def step() -> int:
        lease = client.call("LEASE.GRANT", 3_600_000)
        client.pipeline(["SET", f"{'ab'[nth % 2]}:{nth}", "v", "LEASE", lease] for nth in range(keys))
        client.call("LEASE.REVOKE", lease)
        return keys

    step()
    return repeating(node, step)


WORKS = [
    *for_clients("SET with a replica from {}", COUNTS, replicating),
    *for_clients("SET that evicts from {}", COUNTS, evicting),
    Work("expiry of a key", expiring_keys),
    Work("expiry of a member with a replica", expiring_member),
    Work("expiry of a field with a replica", expiring_field),
    Work("saving a key", saving),
    Work("loading a key", loading),
    Work("tie to a lease under two key patterns", tying),
]
