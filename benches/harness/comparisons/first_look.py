"""What people see who try redis-benchmark with its defaults, beside Redis and Valkey. All have their default settings."""

from __future__ import annotations

import shlex
import time
from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial

from .. import commands, peers
from ..commands import KEY, RANDOM, Case, Side, repeated, side_by_side, strings, to_pop
from ..deployments import Deployment
from ..suite import Bench, Row, Suite
from ..table import NO_GOAL, Goal, number

VALUE = "xxx"
# A server returns memory after its start, and its averages need time to fall to 0.
SETTLE_S = 6
IDLE_S = 10

# As redis-benchmark sends them: without a range of keys, so all use one key.
DEFAULTS = {
    "PING inline": Case("-t ping_inline"), "PING": Case("PING"), "SET": Case(f"SET {KEY} {VALUE}"),
    "GET": Case(f"GET {KEY}", fill=repeated(1, f"'set', '{KEY}', '{VALUE}'")), "INCR": Case(f"INCR counter:{RANDOM}"),
    **{name: Case(f"{name} mylist {VALUE}") for name in ("LPUSH", "RPUSH")},
    **{name: Case(f"{name} mylist", fill=to_pop("RPUSH mylist", VALUE)) for name in ("LPOP", "RPOP")},
    "SADD": Case(f"SADD myset element:{RANDOM}"), "HSET": Case(f"HSET myhash element:{RANDOM} {VALUE}"),
    "SPOP": Case("SPOP myset"), "ZADD": Case(f"ZADD myzset 0 element:{RANDOM}"), "ZPOPMIN": Case("ZPOPMIN myzset"),
    **{f"LRANGE {count}": Case(f"LRANGE mylist 0 {count - 1}", fill=repeated(1000, f"'rpush', 'mylist', '{VALUE}'"))
       for count in (100, 300, 500, 600)},
    "MSET of 10": Case("MSET" + f" {KEY} {VALUE}" * 10),
}
HOT = {
    "SET": Case(f"SET key {VALUE}"), "GET": Case("GET key", fill=repeated(1, f"'set', 'key', '{VALUE}'")),
    "INCR": Case("INCR counter"), "LPUSH": Case(f"LPUSH list {VALUE}"),
    "LPOP": Case("LPOP list", fill=to_pop("RPUSH list", VALUE)), "SADD": Case(f"SADD set {RANDOM}"),
    "SPOP": Case("SPOP set", fill=to_pop("SADD set", RANDOM)), "HSET": Case(f"HSET hash {RANDOM} {VALUE}"),
    "ZADD": Case(f"ZADD sorted {RANDOM} {RANDOM}"),
    "ZPOPMIN": Case("ZPOPMIN sorted", fill=to_pop("ZADD sorted", f"{RANDOM} {RANDOM}")),
}
SPREAD = {
    # The same bytes as a GET, for a handler that does nothing.
    "ECHO": Case(f"ECHO {KEY}"), "SET": Case(f"SET {KEY} {VALUE}"), "GET": Case(f"GET {KEY}", fill=strings),
    "INCR": Case(f"INCR counter:{RANDOM}"), "HSET": Case(f"HSET hash:{RANDOM} field {VALUE}"),
    "ZADD": Case(f"ZADD sorted:{RANDOM} 1 member"),
}
# A title, the cases, the shape of their load, and the goals of SET and GET beside Redis for rate and processor time.
PARTS = [
    ("the defaults", DEFAULTS, Case("", keys=0), (Goal(0.9), NO_GOAL)),
    ("the defaults, pipeline 16", DEFAULTS, Case("", 16, keys=0), (NO_GOAL, Goal(most=0.6))),
    ("one hot key, two client threads, pipeline 16", HOT, Case("", 16, threads=2), (NO_GOAL, NO_GOAL)),
    ("random keys, pipeline 64", SPREAD, Case("", 64), (NO_GOAL, NO_GOAL)),
]


def start(bench: Bench) -> dict[str, Deployment]:
    """Returns the server of --against, the other peers, and last Holdfast."""
    others: list[Sequence[str]] = [shlex.split(command) for command in bench.options.peer]
    if not others and bench.options.against == peers.REDIS:
        others = [[peers.program(peers.VALKEY)]]
    return {bench.peer_name: bench.server(bench.peer()),
            **{" ".join([peers.release(command[0]), *command[1:]]): bench.server(command) for command in others},
            "Holdfast": bench.server(bench.ours())}


def measure(case: Case, goals: tuple[Goal, Goal], bench: Bench) -> None:
    found = side_by_side(bench, {name: Side(server, case) for name, server in start(bench).items()})
    ours = found.pop("Holdfast")
    for name, theirs in found.items():
        commands.report(bench, (name, "Holdfast"), bench.row.title, theirs, ours,
                        goals if name == bench.peer_name else (NO_GOAL, NO_GOAL))


def measure_idle(bench: Bench) -> None:
    servers, seconds = start(bench), max(1, bench.scaled(IDLE_S))
    time.sleep(SETTLE_S)
    for name, server in servers.items():
        before, _ = server.leader().context_switches()
        share = server.idle_share(seconds)
        bench.report(("idle", "wake-ups per second", "% of a core"),
                     name, number((server.leader().context_switches()[0] - before) / seconds), number(share * 100))


def rows() -> Iterator[Row]:
    for title, cases, shape, goals in PARTS:
        for name, case in cases.items():
            shaped = replace(shape, command=case.command, fill=case.fill, is_fresh=not name.startswith(("GET", "LRANGE")))
            yield Row(name, f"{name}: {title}",
                      partial(measure, shaped, goals if name in ("SET", "GET") else (NO_GOAL, NO_GOAL)))
    yield Row("idle", "a server without clients", measure_idle)


# Turns are as short as a default run of redis-benchmark: within seconds the machine varies more than the servers differ.
SUITE = Suite("first-look", "the default tests of redis-benchmark, beside Redis and Valkey", list(rows()),
              rounds=9, seconds=0.4, has_peer=True)
