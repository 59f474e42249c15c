"""Moves a million keys from Redis while a client writes, over a link that is cut again and again, and compares all."""

import itertools
import random
import socket
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from functools import partial

from harness.deployments import REPLICATION, Deployment, Node
from harness.processes import Failure, output, wait_until

from .. import peers
from ..commands import SET, Case, strings
from ..suite import Bench, Row, Suite
from ..table import number

KEYS, WRITES_PER_S, CUTS = 1_000_000, 20_000, 50
WRITES_AT_ONCE = 200
KEYS_PER_DIGEST = 1000
SYNC_TIMEOUT_S = 300
# A digest of the keys with these numbers: value, expiry, and the group of a stream.
DIGEST = """
local reads = {string = {'GET'}, list = {'LRANGE', 0, -1}, set = {'SMEMBERS'}, hash = {'HGETALL'},
               zset = {'ZRANGE', 0, -1, 'WITHSCORES'}, stream = {'XRANGE', '-', '+'}}
local all = {}
for n = ARGV[1], ARGV[2] - 1 do
  local key = 'k' .. n
  local kind = redis.call('TYPE', key).ok
  local value = redis.call(reads[kind][1], key, unpack(reads[kind], 2))
  if kind == 'set' then table.sort(value) end
  local group = kind == 'stream' and {redis.call('XPENDING', key, 'g'),
                                      redis.call('XINFO', 'GROUPS', key)[1][8]}
  all[#all + 1] = cjson.encode({value, redis.call('PEXPIRETIME', key), group})
end
return redis.sha1hex(table.concat(all))
"""
ADD_AND_READ = """
local key, n = KEYS[1], ARGV[1]
redis.pcall('XGROUP', 'CREATE', key, 'g', 0, 'MKSTREAM')
redis.call('XADD', key, '*', 'n', n)
return #redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'STREAMS', key, '>')
"""


def write(nth: int, value: int) -> Sequence[object]:
    """A write to the key with this number, which decides its type."""
    key = f"k{nth}"
    if nth % 100 == 0:
        return "EVAL", ADD_AND_READ, 1, key, value
    writes: list[Sequence[object]] = [
        ("SET", key, value), ("SET", key, value, "EX", 9999), ("INCRBY", key, value), ("RPUSH", key, value),
        ("SADD", key, value), ("HSET", key, f"f{value}", value), ("ZADD", key, value, value)]
    return writes[nth % len(writes)]


@contextmanager
def writing(source: Node, keys: int, rate: int) -> Iterator[None]:
    """Writes at a steady rate. At the end the source is paused, and the writes that it holds are dropped."""
    client, began = source.connect(), time.monotonic()

    def write_steadily() -> None:
        for count in itertools.count(0, WRITES_AT_ONCE):
            time.sleep(max(0, began + count / rate - time.monotonic()))
            client.pipeline(write(random.randrange(keys), count + nth) for nth in range(WRITES_AT_ONCE))

    with ThreadPoolExecutor(1) as pool:
        writer = pool.submit(write_steadily)
        try:
            yield
            if writer.done():
                writer.result()
        finally:
            client.socket.shutdown(socket.SHUT_RDWR)
    source.ask("CLIENT", "KILL", "TYPE", "normal")
    source.ask("CLIENT", "UNPAUSE")


class Link:
    """A proxy in front of the source, which can cut the connection at a random byte."""

    def __init__(self, source: Node) -> None:
        self.listener = source.stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.port, self.cut = str(self.listener.getsockname()[1]), threading.Event()
        threading.Thread(target=self.accept, args=(source,), daemon=True).start()

    def accept(self, source: Node) -> None:
        with suppress(OSError):
            while True:
                near, far = self.listener.accept()[0], socket.create_connection((source.host.address, int(source.port)))
                for direction in (near, far, threading.Event()), (far, near, self.cut):
                    threading.Thread(target=self.copy, args=direction, daemon=True).start()

    @staticmethod
    def copy(sender: socket.socket, receiver: socket.socket, cut: threading.Event) -> None:
        with suppress(OSError):
            while data := sender.recv(1 << 16):
                if cut.is_set():
                    cut.clear()
                    receiver.sendall(data[:random.randrange(len(data))])
                    break
                receiver.sendall(data)
        with suppress(OSError):
            receiver.shutdown(socket.SHUT_RDWR)


def start_source(bench: Bench) -> Node:
    bench.results.releases.add(peers.release(program := peers.program(bench.options.source)))
    return bench.server([program, *REPLICATION, "--repl-backlog-size", "256mb"]).leader()


def sync_s(target: Node, port: str) -> float:
    """Returns the time from REPLICAOF until the link is up."""
    began = time.monotonic()
    target.ask("REPLICAOF", "127.0.0.1", port)
    wait_until("the link is up", lambda: target.info("replication").get("master_link_status") == "up", SYNC_TIMEOUT_S)
    return time.monotonic() - began


def measure_sync(bench: Bench) -> None:
    source, keys = start_source(bench), bench.scaled(KEYS)
    strings(source, Case(SET, keys=keys), 0)

    def once(command: Sequence[str]) -> float:
        with bench.apart() as own:
            return sync_s(own.server(command).leader(), source.port)

    found = bench.rounds({"source": partial(once, [peers.program(bench.options.source)]), "Holdfast": partial(once, bench.ours())})
    bench.compare(("a replica of the source's kind", "Holdfast"), f"seconds for {keys:,} small keys", found["source"], found["Holdfast"])


def digests(node: Node, keys: int) -> list[object]:
    client = node.connect()
    return [client.call("DBSIZE"), *(client.call("EVAL_RO", DIGEST, 0, first, min(keys, first + KEYS_PER_DIGEST))
                                     for first in range(0, keys, KEYS_PER_DIGEST))]


def move(bench: Bench, deployment: Deployment) -> None:
    """Halfway through the cuts, the leader of a cluster is killed."""
    source, keys, cuts, rate = start_source(bench), bench.scaled(KEYS), max(2, bench.scaled(CUTS)), bench.scaled(WRITES_PER_S)
    source.connect().pipeline(write(nth, nth) for nth in range(keys))
    target, link = deployment.nodes[-1], Link(source)

    def stat(name: str) -> int:
        return int(source.info("stats")[name])

    def has_resumed(before: int) -> bool:
        return stat("sync_partial_ok") > before

    with writing(source, keys, rate):
        before, began = stat("total_commands_processed"), time.monotonic()
        took_s = sync_s(target, link.port)
        for cut in range(cuts):
            time.sleep(random.uniform(0.02, 0.1))
            resumed = stat("sync_partial_ok")
            if cut == cuts // 2 and len(deployment.nodes) > 1:
                leader, target = deployment.leader(), deployment.follower()
                leader.kill()
            else:
                link.cut.set()
            wait_until("the replica resumes", partial(has_resumed, resumed), SYNC_TIMEOUT_S)
        achieved = (stat("total_commands_processed") - before) / (time.monotonic() - began)
        migrate = [bench.options.ours, "--migrate", f"127.0.0.1:{link.port}", target.address, "--cut-over"]
        said = output(migrate, timeout_s=SYNC_TIMEOUT_S)
    if digests(source, keys) != digests(target, keys):
        raise Failure("the keys differ")
    bench.report(("all keys are equal", "commands at the source", "link up after", "full syncs", "partial syncs", "cut-over"),
                 bench.row.title, f"{number(achieved)}/s", f"{number(took_s)} s", str(stat("sync_full")),
                 str(stat("sync_partial_ok")), said.splitlines()[-2].split("; ")[1])


SUITE = Suite("migration", "a move from Redis under load, over a link that is cut 50 times; compares every key", [
    Row("SYNC", "a full synchronisation", measure_sync),
    Row("JOURNAL", "to one server with a journal", lambda bench: move(bench, bench.server(bench.ours("--appendonly", "yes")))),
    Row("CLUSTER", "to three nodes, whose leader is killed", lambda bench: move(bench, bench.cluster())),
])
