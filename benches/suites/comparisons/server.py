"""One server beside Redis: throughput, memory, and what a save costs."""

import hashlib
import re
import subprocess
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from statistics import median
from typing import NamedTuple

from harness.deployments import Deployment, Node
from harness.processes import started, wait_until

from .. import commands, machine
from ..commands import KEY, RANDOM, SET, VALUE, Case, Side, repeated, side_by_side, strings, to_pop
from ..probes import longest_waits_ms
from ..suite import SHORT_ROUNDS, SHORT_TURN_S, Bench, Row, Suite
from ..table import middle
from ..tls import TlsPort

KEYS = 1_000_000
IO_THREADS_MAX = 4
# The script with which lock libraries release a lock.
COMPARE_AND_DELETE = "if redis.call('get',KEYS[1])==ARGV[1] then return redis.call('del',KEYS[1]) else return 0 end"

# Starts a server from its command.
Start = Callable[[Bench, Sequence[str]], Deployment]


def with_journal(policy: str, bench: Bench, command: Sequence[str]) -> Deployment:
    return bench.server([*command, "--appendonly", "yes", "--appendfsync", policy])


def with_tls(bench: Bench, command: Sequence[str]) -> Deployment:
    """Only the load uses TLS. Data is filled over the plain port."""
    tls = TlsPort(bench.site.directory)
    server = bench.server([*command, *tls.directives])
    server.leader().target = tls.target
    return server


everysec, always = partial(with_journal, "everysec"), partial(with_journal, "always")


def best_io_threads(bench: Bench, start: Start, pipeline: int) -> str:
    """Returns the setting with which the peer is fastest at SET."""
    if (start, pipeline) not in (known := bench.results.remembered):
        print(f"  choosing the io-threads of {bench.peer_name}", flush=True)
        with bench.apart() as trial:
            found = side_by_side(trial, {
                str(count): Side(start(trial, trial.peer("--io-threads", str(count))), Case(SET, pipeline, threads=2))
                for count in range(1, min(IO_THREADS_MAX, machine.CORES) + 1)})
        known[start, pipeline] = max(found, key=lambda count: median(costs.rate for costs in found[count]))
    return known[start, pipeline]


def measure_speed(case: Case, start: Start, bench: Bench) -> None:
    peer, names = bench.peer("--io-threads", best_io_threads(bench, start, case.pipeline)), (bench.peer_name, "Holdfast")
    found = side_by_side(bench, {"peer": Side(start(bench, peer), case), "Holdfast": Side(start(bench, bench.ours()), case)})
    commands.report(bench, names, bench.row.title, found["peer"], found["Holdfast"])


def speed(name: str, title: str, case: Case, start: Start = Bench.server) -> Row:
    depth = f", pipeline {case.pipeline}" if case.pipeline > 1 else ""
    return Row(name, title + depth, partial(measure_speed, replace(case, threads=2), start))


def collections(suffix: str, pipeline: int, key: str, keys: int) -> Iterator[Row]:
    for command, fill in [
        (f"LPUSH list{key} {VALUE}", None), (f"LPOP list{key}", to_pop(f"RPUSH list{key}", VALUE)),
        (f"SADD set{key} {RANDOM}", None), (f"SPOP set{key}", to_pop(f"SADD set{key}", RANDOM)),
        (f"HSET hash{key} field:{RANDOM} {VALUE}", None), (f"ZADD zset{key} {RANDOM} {RANDOM}", None),
        (f"ZPOPMIN zset{key}", to_pop(f"ZADD zset{key}", f"{RANDOM} {RANDOM}")),
    ]:
        name = command.split()[0]
        yield speed(name + suffix, f"{name} on {'random keys' if key else 'one key'}",
                    Case(command, pipeline, keys, fill=fill, is_fresh=True))


def locks(node: Node, case: Case, requests: int) -> None:
    node.ask("SCRIPT", "LOAD", COMPARE_AND_DELETE)
    strings(node, case, requests)


def sorted_set(node: Node, case: Case, _: int) -> None:
    node.connect().repeat(case.keys, "'zadd', 'big', n, 'm:' .. padded")


def overlapping(add: str, node: Node, case: Case, _: int) -> None:
    """Fills the keys `a` and `b`, which have half of their members in common."""
    for key, first in ("a", 0), ("b", case.keys // 2):
        node.connect().repeat(case.keys, f"{add.format(key)}, 'member:' .. n + {first}")


def speed_rows() -> Iterator[Row]:
    for depth in 1, 16, 64:
        yield speed(f"SET_P{depth}", "SET", Case(SET, depth))
        yield speed(f"GET_P{depth}", "GET", Case(f"GET {KEY}", depth, fill=strings))
        yield speed(f"INCR_P{depth}", "INCR", Case(f"INCR counter:{RANDOM}", depth))
    for depth in 16, 64:
        yield speed(f"MSET10_P{depth}", "MSET of ten keys", Case("MSET" + f" {KEY} {VALUE}" * 10, depth))
    digest = hashlib.sha1(COMPARE_AND_DELETE.encode()).hexdigest()
    yield speed("EVALSHA_P16", "a script that compares and deletes",
                Case(f"EVALSHA {digest} 1 {KEY} {VALUE}", 16, fill=locks, is_fresh=True))
    for depth in 1, 16, 64:
        yield from collections(f"_P{depth}", depth, f":{RANDOM}", 100_000)
    yield from collections("_hot_P16", 16, "", KEYS)
    # It holds its key for many microseconds, so the workers wait for one another.
    yield speed("ZADD10_hot_P64", "ZADD of ten members to one key", Case("ZADD zset" + f" {RANDOM} {RANDOM}" * 10, 64, is_fresh=True))
    for count in 100, 300, 500, 600:
        yield speed(f"LRANGE_{count}_P16", f"LRANGE of {count}",
                    Case(f"LRANGE list 0 {count - 1}", 16, fill=repeated(1000, f"'rpush', 'list', '{VALUE}'")))
    for name, title, command in [("ZADD", "ZADD", f"ZADD big {RANDOM} m:{RANDOM}"), ("ZRANK", "ZRANK", f"ZRANK big m:{RANDOM}"),
                                 ("ZRANGE100", "ZRANGE of 100", f"ZRANGE big {RANDOM} +inf BYSCORE LIMIT 0 100")]:
        yield speed(f"{name}_1M_P16", f"{title} in 1M members", Case(command, 16, fill=sorted_set))
    for command, add in ("SINTER a b", "'sadd', '{}'"), ("ZUNIONSTORE d 2 a b", "'zadd', '{}', n"):
        name = command.split()[0]
        yield speed(f"{name}_100k", f"{name} of 100,000 members", Case(command, keys=100_000, clients=10, fill=partial(overlapping, add)))
    yield speed("HGETALL_10k", "HGETALL of 10,000 fields",
                Case("HGETALL h", clients=10, fill=repeated(10_000, f"'hset', 'h', 'field:' .. n, '{VALUE}'")))
    for depth in 1, 16:
        yield speed(f"AOF_everysec_SET_P{depth}", "SET with `appendfsync everysec`", Case(SET, depth), everysec)
        yield speed(f"AOF_always_SET_P{depth}", "SET with `appendfsync always`, 64 clients", Case(SET, depth, clients=64), always)
    for depth in 1, 16, 64:
        yield speed(f"TLS_SET_P{depth}", "SET over TLS", Case(SET, depth), with_tls)


def bytes_each(bench: Bench, server: Sequence[str], count: int, command: Callable[[int], Sequence[object]]) -> float:
    """Returns by how much each of that many commands grows the resident memory of a new server."""
    with bench.apart() as own:
        node = own.server(server).leader()
        time.sleep(0.3)
        before = node.memory_bytes()
        node.connect().pipeline(map(command, range(bench.scaled(count))))
        time.sleep(0.5)
        return (node.memory_bytes() - before) / bench.scaled(count)


def memory(name: str, title: str, count: int, command: Callable[[int], Sequence[object]]) -> Row:
    def measure(bench: Bench) -> None:
        theirs, ours = (bytes_each(bench, server, count, command) for server in (bench.peer(), bench.ours()))
        bench.compare((bench.peer_name, "Holdfast"), f"bytes for {title}", [theirs], [ours])

    return Row(name, f"resident bytes for {title}", measure)


def key(number: int) -> str:
    return f"key:{number:012}"


def string(number: int) -> Sequence[object]:
    return "SET", key(number), VALUE


MEMORY_ROWS = [
    memory("MEM_1M_strings_16_16", "a string of 16 bytes", KEYS, string),
    memory("MEM_100k_hashes_10", "a hash of 10 fields", 100_000,
           lambda n: ("HSET", key(n), *(word for nth in range(10) for word in (f"field:{nth}", VALUE)))),
    memory("MEM_100k_lists_20", "a list of 20", 100_000, lambda n: ("RPUSH", key(n), *[VALUE] * 20)),
    memory("MEM_100k_intsets_20", "a set of 20 integers", 100_000, lambda n: ("SADD", key(n), *range(n * 20, n * 20 + 20))),
    memory("MEM_100k_zsets_20", "a sorted set of 20", 100_000,
           lambda n: ("ZADD", key(n), *(word for nth in range(20) for word in (nth, f"member:{nth}")))),
    memory("MEM_zset_1M", "one member of a sorted set of 1M", KEYS, lambda n: ("ZADD", "big", n, f"m:{n:012}")),
]


class Growth(NamedTuple):
    longest_reply_ms: float
    memory_percent: float


def bytes_with_children(node: Node) -> int:
    """Redis saves in a child process. Pages that they share count once."""
    pid, total = node.process.pid, 0
    for each in (pid, *Path(f"/proc/{pid}/task/{pid}/children").read_text().split()):
        # A child may have ended.
        with suppress(OSError):
            total += sum(map(int, re.findall(r"^Pss:\s+(\d+)", Path(f"/proc/{each}/smaps_rollup").read_text(), re.M)))
    return total * 1024


def save_under_load(bench: Bench, node: Node) -> Growth:
    load = Case(SET, 16, bench.scaled(KEYS), threads=2).arguments(2_000_000_000)
    with started(["redis-benchmark", *node.target, "-q", *load], stdout=subprocess.DEVNULL):
        time.sleep(1)
        with longest_waits_ms([(node, f"SET probe {VALUE}")]) as before:
            time.sleep(bench.options.seconds)
        # By now the server has allocated the memory that the load alone needs.
        sizes = [bytes_with_children(node)]

        def is_saved() -> bool:
            sizes.append(bytes_with_children(node))
            return node.info("persistence")["rdb_bgsave_in_progress"] == "0"

        with longest_waits_ms([(node, f"SET probe {VALUE}")]) as during:
            node.ask("BGSAVE")
            wait_until("the save ends", is_saved)
    return Growth(max(0.0, during[0] - before[0]), (max(sizes) / sizes[0] - 1) * 100)


def measure_save(bench: Bench) -> None:
    nodes = {"peer": bench.server(bench.peer()).leader(), "Holdfast": bench.server(bench.ours()).leader()}
    for node in nodes.values():
        strings(node, Case(SET, keys=bench.scaled(KEYS)), 0)
    found = bench.rounds({name: partial(save_under_load, bench, node) for name, node in nodes.items()})
    for nth, what in enumerate(("ms added to the longest reply", "% added to memory")):
        bench.report((bench.row.title, bench.peer_name, "Holdfast"), what,
                     *(middle(growth[nth] for growth in side) for side in found.values()))


SUITE = Suite("server", "one server beside Redis: commands, the journal, TLS, memory and BGSAVE", [
    *speed_rows(), *MEMORY_ROWS,
    Row("BGSAVE_1M", "BGSAVE of 1M keys under full write load", measure_save, stretch=10),
], rounds=SHORT_ROUNDS, seconds=SHORT_TURN_S, has_peer=True)
