"""Commands that Redis 7.0 lacks, beside their nearest form there, and the memory of delays and of members' TTLs."""

from __future__ import annotations

import hashlib
import time
from functools import partial

from .. import commands
from ..commands import KEY, RANDOM, VALUE, Case, Fill, Side, repeated, side_by_side, strings
from ..deployments import Node
from ..suite import Bench, Row, Suite
from ..table import Goal, number

PIPELINE = 16
KEYS = 100_000
DELAYED_MESSAGES = 1_000_000
DAY_S = 86_400
GOALS = Goal(1.0), Goal(most=0.85)
TTL_BYTES = Goal(most=16)
# The server returns unused memory within 5 s after a load. That is no cost of waiting.
SETTLE_S = 6
# The simplest rate limiter that Redis 7.0 can run atomically.
LIMIT = "local n = redis.call('incr', KEYS[1]) if n == 1 then redis.call('expire', KEYS[1], ARGV[1]) end return n"


def sets(node: Node, *_: object) -> None:
    for key, first in ("a", 0), ("b", 10):
        node.ask("SADD", key, *(f"member:{n}" for n in range(first, first + 20)))


def pending(node: Node, case: Case, _: int) -> None:
    client = node.connect()
    client.repeat(case.keys, "'xadd', 'stream', n .. '-1', 'f', 'v'")
    client.call("XGROUP", "CREATE", "stream", "group", 0)
    client.repeat(case.keys // 100, "'xreadgroup', 'group', 'group', 'c', 'count', 100, 'streams', 'stream', '>'")


# A name, our command, the nearest form of Redis 7.0, and what fills the keys.
COMMANDS: list[tuple[str, str, str, Fill | None]] = [
    ("INCREX", f"INCREX {KEY} UBOUND 1000000 EX 600 ENX", f"INCR {KEY}", None),
    ("CL.THROTTLE", f"CL.THROTTLE {KEY} 100 100 600", f"EVALSHA {hashlib.sha1(LIMIT.encode()).hexdigest()} 1 {KEY} 600",
     lambda node, *_: node.ask("SCRIPT", "LOAD", LIMIT)),
    ("SET IFDNE", f"SET {KEY} {VALUE} IFDNE {'0' * 16}", f"SET {KEY} {VALUE} XX", strings),
    ("MSETEX", f"MSETEX 1 {KEY} {VALUE} EX 600", f"SET {KEY} {VALUE} EX 600", None),
    ("XADD IDMP", f"XADD stream IDMP producer {RANDOM} * f {VALUE}", f"XADD stream * f {VALUE}", None),
    ("XADD DELAY", f"XADD stream AT 10{RANDOM} * f {VALUE}", f"ZADD delayed 10{RANDOM} {RANDOM}:{RANDOM}", None),
    ("XNACK", f"XNACK stream group FAIL IDS 1 {RANDOM}-1", f"XCLAIM stream group other 0 {RANDOM}-1 JUSTID", pending),
    ("SUNIONCARD", "SUNIONCARD 2 a b", "SUNIONSTORE c a b", sets),
    ("ZEXPIRE", f"ZPEXPIREAT sorted 10{RANDOM} MEMBERS 1 m{RANDOM}", f"ZADD sorted 10{RANDOM} m{RANDOM}",
     repeated(KEYS, "'zadd', 'sorted', 1, 'm' .. padded")),
]


def measure_speed(command: str, nearest: str, fill: Fill | None, bench: Bench) -> None:
    found = side_by_side(bench, {name: Side(bench.server(server), Case(words, PIPELINE, KEYS, fill=fill, is_fresh=True))
                                 for name, server, words in (("peer", bench.peer(), nearest), ("Holdfast", bench.ours(), command))})
    commands.report(bench, (bench.peer_name, "Holdfast"), bench.row.title, found["peer"], found["Holdfast"], GOALS)


def used_bytes(node: Node) -> int:
    """Waits until the server has freed what was deleted."""
    time.sleep(1)
    return int(node.info("memory")["used_memory"])


def measure_delayed(bench: Bench) -> None:
    server, count = bench.server(bench.ours()), bench.scaled(DELAYED_MESSAGES)
    node = server.leader()
    time.sleep(SETTLE_S)
    empty, before = server.idle_share(bench.options.seconds), used_bytes(node)
    node.connect().repeat(count, f"'xadd', 'stream', 'delay', {DAY_S * 1000} + n, '*', 'f', '{VALUE}'")
    time.sleep(SETTLE_S)
    waiting, used = server.idle_share(bench.options.seconds), used_bytes(node) - before
    bench.report(("delayed messages", "bytes each", "by MEMORY USAGE", "% of a core while they wait", "without them"),
                 f"{count:,}", *map(number, (used / count, int(node.ask("MEMORY", "USAGE", "stream")) / count,
                                             waiting * 100, empty * 100)))


def measure_member_ttl(bench: Bench) -> None:
    node, count = bench.server(bench.ours()).leader(), bench.scaled(KEYS)
    client = node.connect()
    for name, letter, score in ("sets", "S", ()), ("sorted sets", "Z", (1,)):
        for size in 100, count:
            client.call("FLUSHALL", "SYNC")
            parts = [(f"key:{first // size}", [f"member:{first + n:09}" for n in range(100)]) for first in range(0, count, 100)]
            empty = used_bytes(node)
            client.pipeline((f"{letter}ADD", key, *(word for member in part for word in (*score, member))) for key, part in parts)
            plain = (used_bytes(node) - empty) / count
            client.pipeline((f"{letter}EXPIRE", key, DAY_S, "MEMBERS", len(part), *part) for key, part in parts)
            mortal = (used_bytes(node) - empty) / count
            bench.report(("bytes per member", "without a TTL", "with one", "more", "goal"), f"{name} of {size:,}",
                         number(plain), number(mortal), bench.judged(mortal - plain, TTL_BYTES), str(TTL_BYTES))


SUITE = Suite("newer", "commands that Redis 7.0 lacks, beside their nearest form there", [
    *(Row(name, f"{name} beside {nearest.split()[0]}, pipeline {PIPELINE}", partial(measure_speed, command, nearest, fill))
      for name, command, nearest, fill in COMMANDS),
    Row("DELAYED", "memory and processor time of delayed messages", measure_delayed),
    Row("MEMBER_TTL", "memory of the TTLs of members", measure_member_ttl),
], has_peer=True, enforces_goals=True)
