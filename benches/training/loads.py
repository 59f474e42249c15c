"""Commands in bulk. An error reply fails the training, so a mistake in it cannot go unnoticed."""

import random
import shlex
from pathlib import Path

from harness.deployments import Node
from harness.processes import TIMEOUT_S, output

KEY = "key:__rand_int__"
VALUE = "v" * 100
# One size for each encoding of a collection.
SIZES = (20, 1000)
COLLECTIONS = {
    "list": "'rpush', '{key}', 'm' .. n",
    "hash": "'hset', '{key}', 'm' .. n, n",
    "set": "'sadd', '{key}', 'm' .. n",
    "integers": "'sadd', '{key}', n",
    "sorted": "'zadd', '{key}', n, 'm' .. n",
    "stream": "'xadd', '{key}', '*', 'field', n",
    "places": "'geoadd', '{key}', n / 100, n / 100, 'm' .. n",
    "estimate": "'pfadd', '{key}', n, -n, n / 7",
    "text": "'append', '{key}', padded",
}


def benchmark(node: Node, *arguments: object) -> None:
    output(["redis-benchmark", *node.target, "-q", "-r", "100000", *map(str, arguments)], timeout_s=5 * TIMEOUT_S)


def default_tests(node: Node, requests: int, pipeline: int = 1) -> None:
    """Each request of LRANGE is a hundred times the work of the others."""
    benchmark(node, "-n", requests, "-P", pipeline, "-t", "ping,set,get,incr,lpush,rpush,lpop,rpop,sadd,hset,spop,zadd,zpopmin,mset,xadd")
    benchmark(node, "-n", requests // 10, "-P", pipeline, "-t", "lrange")


def writes_and_reads(node: Node) -> None:
    for command in ("SET", KEY, VALUE), ("GET", KEY):
        benchmark(node, "-n", 10_000, *command)
        benchmark(node, "-n", 40_000, "-P", 16, *command)
    benchmark(node, "-n", 500, "-c", 10, "-r", 100, "SET", KEY, VALUE * 160)


def lone_writes(node: Node) -> None:
    benchmark(node, "-n", 2_000, "-c", 1, "SET", KEY, VALUE, "PX", 1000)
    benchmark(node, "-n", 2_000, "-c", 1, "GET", KEY)


def every_type(node: Node, repeats: int) -> None:
    """Repeats `commands.txt` on small and on large collections."""
    lines = Path(__file__).with_name("commands.txt").read_text().splitlines()
    commands = [shlex.split(line) for line in lines if line and not line.startswith("#")]
    with node.connected() as client:
        for size in SIZES:
            keys = {kind: f"{kind}:{size}" for kind in COLLECTIONS}
            client.call("DEL", *keys.values())
            for kind, arguments in COLLECTIONS.items():
                client.repeat(size, arguments.format(key=keys[kind]))
            client.call("XGROUP", "CREATE", keys["stream"], "group", 0)
            for _ in range(repeats):
                words = {**keys, "n": str(random.randrange(size)), "value": VALUE}
                client.pipeline([words[word[1:]] if word[1:] in words and word[0] == "@" else word for word in command]
                                for command in commands)


def fill(node: Node) -> None:
    """Gives a snapshot many keys of each type."""
    with node.connected() as client:
        for kind, arguments in COLLECTIONS.items():
            client.repeat(5_000, arguments.replace("'{key}'", f"'{kind}:part:' .. n % 500"))


def full_cache(node: Node) -> None:
    node.ask("FLUSHALL", "SYNC")
    node.ask("CONFIG", "SET", "maxmemory", "16mb", "maxmemory-policy", "allkeys-lru")
    benchmark(node, "-n", 200_000, "-P", 16, "-r", 10_000_000, "SET", KEY, VALUE * 3, "EX", 60)
