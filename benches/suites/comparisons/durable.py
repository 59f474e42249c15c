"""A server without options, which syncs each write, beside Redis as it comes and Redis that syncs each write.

For writes it also shows the limit: a server that does nothing but sync, and answer.
"""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, nullcontext
from dataclasses import replace
from functools import partial
from pathlib import Path

from harness.deployments import SYNCED, Deployment, Node, slow_syncs
from harness.processes import output, started, wait_until

from ..commands import KEY, RANDOM, Case, Side, side_by_side
from ..suite import SHORT_TURN_S, Bench, Row, Suite
from ..table import middle, ratio

KEYS = 100_000
VALUE = "x" * 100
SET = f"SET {KEY} {VALUE}"
WRITERS = Case(f"SET other:{RANDOM} {VALUE}", keys=KEYS, clients=10)
# Redis's default rules, which the harness turns off.
SAVE_RULES = "3600 1 300 100 60 10000"
COLUMNS = ("", "disk", "Redis", "Redis, `always`", "Holdfast", "÷ Redis", "÷ `always`")
LIMIT_COLUMNS = ("", "disk", "Holdfast ÷ the limit")


def fill_strings(node: Node, case: Case, _: int) -> None:
    node.connect().repeat(case.keys, f"'set', 'key:' .. padded, '{VALUE}'")


def fill(node: Node, case: Case, requests: int) -> None:
    fill_strings(node, case, requests)
    node.connect().repeat(case.keys, "'zadd', 'sorted', n, 'm:' .. padded")


@contextmanager
def writing(deployment: Deployment) -> Iterator[None]:
    """Ten clients write other keys, each as fast as it is answered."""
    node = deployment.leader()
    node.ask("CONFIG", "RESETSTAT")
    with started(["redis-benchmark", *node.target, "-q", *WRITERS.arguments(2_000_000_000)], stdout=subprocess.DEVNULL):
        wait_until("the writers have begun", lambda: "cmdstat_set" in node.info("commandstats"))
        yield


def default_redis(bench: Bench) -> Deployment:
    redis = bench.server(bench.peer())
    redis.leader().ask("CONFIG", "SET", "save", SAVE_RULES)
    return redis


def sync_limit(bench: Bench) -> list[str]:
    """Builds the server that does nothing but sync, and returns its command."""
    program = str(bench.site.directory / "sync-limit")
    output(["cc", "-std=c23", "-O2", "-pthread", "-o", program, str(Path(__file__).parents[1] / "sync_limit.c")])
    return [*bench.disk, program]


def measure(title: str, case: Case, sync_ms: int, bench: Bench) -> None:
    if sync_ms:
        bench = replace(bench, disk=slow_syncs(bench.site.directory, sync_ms))
    servers = {"Redis": default_redis(bench), "always": bench.server(bench.peer(*SYNCED)),
               "Holdfast": bench.server(bench.ours(*SYNCED))}
    if not case.fill:
        servers["limit"] = bench.server(sync_limit(bench))
    found = side_by_side(bench, {
        name: Side(server, case, beside=partial(writing, server) if case.fill else nullcontext)
        for name, server in servers.items()})
    plain, always, ours, *limit = ([costs.rate for costs in side] for side in found.values())
    disk = f"{sync_ms} ms slower" if sync_ms else "as it is"
    bench.report(COLUMNS, title, disk,
                 *(middle(rates, "/s") for rates in (plain, always, ours)), ratio(ours, plain), ratio(ours, always))
    if limit:
        bench.report(LIMIT_COLUMNS, title, disk, ratio(ours, *limit))


def rows() -> Iterator[Row]:
    read = partial(Case, keys=KEYS, clients=1, fill=fill)
    cases = [
        ("GET", "GET from one client, beside ten writers", read(f"GET {KEY}")),
        ("ZSCORE", "ZSCORE, likewise", read(f"ZSCORE sorted m:{RANDOM}")),
        ("EVAL", "a script that reads, likewise", read(f"EVAL \"return redis.call('get',KEYS[1])\" 1 {KEY}")),
        ("SET_1", "SET from one client", Case(SET, keys=KEYS, clients=1)),
        ("SET", "SET from 50 clients", Case(SET, keys=KEYS)),
        ("SET_P16", "… in pipelines of 16", Case(SET, 16, KEYS)),
    ]
    for suffix, sync_ms in ("", 0), ("_SLOW", 1):
        for name, title, case in cases:
            yield Row(name + suffix, title, partial(measure, title, case, sync_ms))


SUITE = Suite("durable", "a server with its default, synced journal, beside Redis with its defaults and with `always`",
              list(rows()), rounds=15, seconds=SHORT_TURN_S, has_peer=True, needs_disk=True)
