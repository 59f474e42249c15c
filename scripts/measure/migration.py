"""Moves a million keys from Redis while clients write, and compares all: `bench --migration`."""
import contextlib, multiprocessing, random, socket, statistics, subprocess, sys, threading, time
from pathlib import Path

from measure.servers import Conn, Server, cluster

KEYS, WRITES_PER_S, CUTS = 1_000_000, 20_000, 50
SOURCE = ["--repl-diskless-sync-delay", "0", "--repl-backlog-size", "256mb",
          "--client-output-buffer-limit", "replica 0 0 0"]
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
FILL = """
local key, n = KEYS[1], ARGV[1]
redis.pcall('XGROUP', 'CREATE', key, 'g', 0, 'MKSTREAM')
redis.call('XADD', key, '*', 'n', n)
return #redis.call('XREADGROUP', 'GROUP', 'g', 'c', 'STREAMS', key, '>')
"""


def write(number, value):
    """A write to the key with this number, which decides its type. Its reply has one line."""
    key, value = f"k{number}", str(value)
    if number % 100 == 0:
        return "EVAL", FILL, "1", key, value
    return [("SET", key, value), ("SET", key, value, "EX", "9999"), ("INCRBY", key, value),
            ("RPUSH", key, value), ("SADD", key, value), ("HSET", key, "f" + value, value),
            ("ZADD", key, value, value)][number % 7]


def write_steadily(port, count):
    conn, began = Conn(port), time.time()
    while True:
        conn.pipeline(write(random.randrange(KEYS), count.value + n) for n in range(200))
        count.value += 200
        time.sleep(max(0, began + count.value / WRITES_PER_S - time.time()))


class Link:
    """A proxy in front of the source, which can cut the connection at a random byte."""

    def __init__(self, source):
        self.listener = socket.create_server(("127.0.0.1", 0))
        self.port, self.cut = self.listener.getsockname()[1], threading.Event()
        threading.Thread(target=self.accept, args=(source,), daemon=True).start()

    def accept(self, source):
        while True:
            near, far = self.listener.accept()[0], Conn(source.port).sock
            for pair in ((near, far, threading.Event()), (far, near, self.cut)):
                threading.Thread(target=self.copy, args=pair, daemon=True).start()

    @staticmethod
    def copy(sender, receiver, cut):
        with contextlib.suppress(OSError):
            while data := sender.recv(1 << 16):
                if cut.is_set():
                    cut.clear()
                    receiver.sendall(data[:random.randrange(len(data))])
                    break
                receiver.sendall(data)
        with contextlib.suppress(OSError):
            receiver.shutdown(socket.SHUT_RDWR)


def wait_for(server, field, is_reached):
    end = time.time() + 300
    while not is_reached(server.info(field)):
        if time.time() > end:
            sys.exit(f"bench: {field} of {server.name} stays {server.info(field)}")
        time.sleep(0.01)


def sync(target, port):
    """Returns the seconds from REPLICAOF until the link is up."""
    began = time.time()
    Conn(target.port).one("REPLICAOF", "127.0.0.1", str(port))
    wait_for(target, "master_link_status", lambda status: status == "up")
    return time.time() - began


def digests(server):
    conn = Conn(server.port)
    parts = [conn.one("EVAL_RO", DIGEST, "0", str(n), str(n + 1000)) for n in range(0, KEYS, 1000)]
    return [conn.one("DBSIZE"), *parts]


def move(name, source, nodes):
    """Moves the data to a server, or to a cluster, whose leader is killed on the way."""
    target, link, count = nodes[-1], Link(source), multiprocessing.Value("q", 0)
    Conn(source.port).one("CONFIG", "RESETSTAT")
    writer = multiprocessing.Process(target=write_steadily, args=(source.port, count), daemon=True)
    writer.start()
    began, took = time.time(), sync(target, link.port)
    for cut in range(CUTS):
        time.sleep(random.uniform(0.02, 0.1))
        syncs = source.info("sync_partial_ok")
        if cut == CUTS // 2 and len(nodes) > 1:
            leader = next(node for node in nodes if node.info("raft_role") == "leader")
            target = next(node for node in nodes if node is not leader)
            leader.stop()
        else:
            link.cut.set()
        wait_for(source, "sync_partial_ok", lambda now: now != syncs)
    script = Path(__file__).parent.parent / "migrate"
    said = subprocess.run([script, f"127.0.0.1:{link.port}", f"127.0.0.1:{target.port}", "--cut-over"],
                          check=True, stdout=subprocess.PIPE, text=True).stdout.splitlines()
    rate = count.value / (time.time() - began)
    writer.kill()
    writer.join()
    Conn(source.port).one("CLIENT", "KILL", "TYPE", "normal")
    Conn(source.port).one("CLIENT", "UNPAUSE")
    is_equal = digests(source) == digests(target)
    print(f"{name}: link up after {took:.1f} s at {rate:,.0f} writes/s; {source.info('sync_full')} full "
          f"and {source.info('sync_partial_ok')} partial syncs; {said[-2].split('; ')[1]}; "
          f"{'all keys equal' if is_equal else 'KEYS DIFFER'}", flush=True)
    return is_equal


def run(program, args, running):
    """`program` is the source. Every server that is started is added to `running`."""
    def start(name, binary, *more):
        running.append(Server(name, binary, more))
        return running[-1]
    source = start("source", program, *SOURCE)
    Conn(source.port).pipeline(("SET", f"key:{n:012}", "x" * 16) for n in range(KEYS))
    times = {program: [], args.ours: []}
    for _ in range(args.rounds):
        for binary, found in times.items():
            replica = start("replica", binary)
            found.append(sync(replica, source.port))
            replica.stop()
    theirs, ours = map(statistics.median, times.values())
    print(f"full sync of {KEYS:,} small keys: a replica of its own kind {theirs:.2f} s, "
          f"Holdfast {ours:.2f} s, ratio of speeds {theirs / ours:.2f}", flush=True)
    Conn(source.port).one("FLUSHALL")
    Conn(source.port).pipeline(write(n, n) for n in range(KEYS))
    is_equal = move("journal", source, [start("target", args.ours, "--appendonly", "yes")])
    running[-1].stop()
    is_equal &= move("cluster", source, cluster(args.ours, running))
    if not is_equal:
        sys.exit(1)
