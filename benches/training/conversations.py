"""Commands that depend on a reply, or on another client."""

from harness.client import Client
from harness.deployments import Node

from .loads import VALUE

REPEATS = 100
TTL_MS = 30_000
RELEASE = "if redis.call('get', KEYS[1]) == ARGV[1] then return redis.call('del', KEYS[1]) else return 0 end"
# Scripts of queues build tables and strings, and encode them.
ENQUEUE = """
local fields, id = {}, redis.call('incr', KEYS[1])
for n = 1, 10 do fields['field' .. n] = string.format('%s:%d', string.sub(ARGV[1], 1, n), id) end
local copy = cmsgpack.unpack(cmsgpack.pack(cjson.decode(cjson.encode(fields))))
for name, value in pairs(copy) do redis.call('hset', KEYS[2], name, value) end
return {id, redis.call('hmget', KEYS[2], 'field1', 'field2'), tonumber(string.match(copy.field1, '%d+'))}
"""


def pop_jobs(producer: Client, worker: Client) -> None:
    for _ in range(REPEATS):
        for pop, push in [
            (("BRPOP", "queue:list", 5), ("LPUSH", "queue:list", VALUE)),
            (("BZPOPMIN", "marker", 5), ("ZADD", "marker", 0, "job")),
            (("BLMOVE", "waiting", "active", "RIGHT", "LEFT", 5), ("LPUSH", "waiting", VALUE)),
        ]:
            worker.send(pop)
            producer.call(*push)
            worker.read()
        worker.call("LREM", "active", 1, VALUE)


def pass_locks(holder: Client, waiter: Client) -> None:
    for _ in range(REPEATS):
        token, _ = holder.call("LOCK.ACQUIRE", "lock", "first", TTL_MS)
        waiter.send(("LOCK.ACQUIRE", "lock", "second", TTL_MS, "BLOCK", TTL_MS))
        holder.pipeline([("LOCK.CHECK", "lock", token), ("LOCK.RENEW", "lock", "first", TTL_MS), ("LOCK.RELEASE", "lock", "first")])
        waiter.read()
        waiter.call("LOCK.RELEASE", "lock", "second")


def run_scripts(client: Client) -> None:
    release, enqueue = (client.call("SCRIPT", "LOAD", script) for script in (RELEASE, ENQUEUE))
    commands = [("SET", "classic", "owner", "NX", "PX", TTL_MS), ("EVALSHA", release, 1, "classic", "owner"),
                ("EVALSHA", enqueue, 2, "ids", "job", VALUE), ("EVAL", RELEASE, 1, "classic", "owner")]
    for _ in range(REPEATS):
        for command in commands:
            client.call(*command)
    client.pipeline(commands * 10 * REPEATS)


def transact(client: Client) -> None:
    for _ in range(REPEATS):
        client.pipeline([("WATCH", "rate"), ("GET", "rate")])
        client.pipeline([("MULTI",), ("INCR", "rate"), ("PEXPIRE", "rate", TTL_MS), ("EXEC",)] * 5)


def publish(publisher: Client, subscriber: Client) -> None:
    subscriber.call("SUBSCRIBE", "news")
    subscriber.call("PSUBSCRIBE", "n*")
    for _ in range(REPEATS):
        publisher.call("PUBLISH", "news", VALUE)
        publisher.pipeline([("SET", "state", VALUE), ("PUBLISH", "news", VALUE)])
        subscriber.read(4)


def come_and_go(node: Node) -> None:
    for _ in range(REPEATS // 3):
        with node.connected() as client:
            client.pipeline([("CLIENT", "SETNAME", "training"), ("SELECT", 0), ("INFO",), ("PING",)])


def hold_all(node: Node) -> None:
    with node.connected() as first, node.connected() as second:
        pop_jobs(first, second)
        pass_locks(first, second)
        run_scripts(first)
        transact(first)
        publish(first, second)
    come_and_go(node)
