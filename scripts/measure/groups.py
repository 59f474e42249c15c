"""scripts/bench --groups: several Raft groups beside one."""
import contextlib, fnmatch, os, re, signal, subprocess, sys, tempfile, threading, time, urllib.request
from statistics import median

from .servers import Conn

FIRST_PORT = 21400 + os.getpid() % 40 * 12
ADMIN_ABOVE = 500
# A key of each of eight equal groups.
KEYS = ["k2", "b", "k3", "c", "k0", "d", "k1", "a"]


def connect(port):
    for _ in range(200):
        with contextlib.suppress(OSError):
            return Conn(port)
        time.sleep(0.05)
    sys.exit(f"no server at port {port}")


def took_ms(work, *args):
    began = time.monotonic()
    work(*args)
    return (time.monotonic() - began) * 1000


class Cluster(contextlib.ExitStack):
    """Nodes on this machine. The first one leads all groups until `rebalance`."""

    def __init__(self, options, nodes, groups):
        super().__init__()
        self.options, self.groups, self.ports = options, groups, range(FIRST_PORT, FIRST_PORT + nodes)
        self.nodes = []

    def form(self):
        for port in self.ports:
            place = self.enter_context(tempfile.TemporaryDirectory(dir=self.options.data))
            args = f"--port {port} --admin-port {port + ADMIN_ABOVE} --raft yes {self.options.ours_args}".split()
            node = subprocess.Popen([self.options.ours, *args, "--dir", place], stdout=subprocess.DEVNULL)
            self.nodes.append(self.enter_context(node))
            self.callback(node.kill)
        self.first = connect(FIRST_PORT)
        self.first.one("RAFT.CLUSTER", "INIT", "GROUPS", str(self.groups))
        for port in self.ports[1:]:
            connect(port).one("RAFT.CLUSTER", "JOIN", f"127.0.0.1:{FIRST_PORT}")

    def cli(self, *words):
        return subprocess.run(["redis-cli", "-p", str(FIRST_PORT), *words], capture_output=True, text=True).stdout

    def rebalance(self):
        for _ in range(300):
            if not self.cli("RAFT.CLUSTER", "REBALANCE").strip():
                return
            time.sleep(0.2)
        sys.exit("the cluster does not get balanced")

    def leaders(self):
        return [int(id) for id in re.findall(r"leader_id\n(\d+)", self.cli("RAFT.GROUP", "LIST"))]

    def syncs(self):
        page = urllib.request.urlopen(f"http://127.0.0.1:{FIRST_PORT + ADMIN_ABOVE}/metrics").read().decode()
        return int(re.search(r"wal_fsync_duration_seconds_count (\d+)", page)[1])

    def processor_s(self):
        fields = [open(f"/proc/{node.pid}/stat").read().split() for node in self.nodes]
        return [(int(of[13]) + int(of[14])) / os.sysconf("SC_CLK_TCK") for of in fields]

    def resident_mb(self):
        return [int(open(f"/proc/{node.pid}/statm").read().split()[1]) * os.sysconf("SC_PAGE_SIZE") / 1e6
                for node in self.nodes]

    def write(self, count, pipeline, keys=10**9, clients=64):
        args = f"-p {FIRST_PORT} -t set -c {clients} -n {int(count)} -P {pipeline} -r {keys} -d 16 -q".split()
        subprocess.run(["redis-benchmark", *args], check=True, stdout=subprocess.DEVNULL)


@contextlib.contextmanager
def cluster(options, nodes, groups):
    with Cluster(options, nodes, groups) as one:
        one.form()
        yield one


def writes(options):
    def measure(groups, pipeline):
        with cluster(options, 3, groups) as one:
            trial = 10_000 * pipeline**0.75
            count = trial * options.seconds * 1000 / took_ms(one.write, trial, pipeline, 100_000)
            synced, used_s = one.syncs(), sum(one.processor_s())
            took_s = took_ms(one.write, count, pipeline, 100_000) / 1000
            return count / took_s, (one.syncs() - synced) / took_s, (sum(one.processor_s()) - used_s) / count * 1e6

    for pipeline in (1, 16):
        rounds = [{groups: measure(groups, pipeline) for groups in ((1, 8), (8, 1))[nth % 2]}
                  for nth in range(options.rounds)]
        for nth, what in enumerate(["writes/s", "syncs/s", "µs of all nodes per write"]):
            one, eight = (median(of[groups][nth] for of in rounds) for groups in (1, 8))
            ratio = median(of[8][nth] / of[1][nth] for of in rounds)
            print(f"pipeline {pipeline}, {what}: one group {one:,.1f}, eight {eight:,.1f}, ratio {ratio:.2f}")


def transaction(options):
    with cluster(options, 3, 8) as one:
        send = one.first.one
        pairs = [(took_ms(send, "SET", "a", "1"), took_ms(send, "MSET", "a", "1", "c", "1")) for _ in range(2000)]
        single, both = map(median, zip(*pairs))
        print(f"p50 of SET {single:.2f} ms, of MSET in two groups {both:.2f} ms, ratio {both / single:.2f} (goal ≤ 3)")


def move(options):
    with cluster(options, 3, 8) as one:
        send = one.first.one
        for _ in range(300):
            send("RPUSH", "a", *["job"] * 1000)

        def move_ms(source):
            send("RPUSH", source, "job")
            return took_ms(send, "LMOVE", source, "c", "LEFT", "RIGHT")

        long, short = map(median, zip(*((move_ms("a"), move_ms("{a}short")) for _ in range(500))))
        print(f"p50 of LMOVE across groups from a short list {short:.2f} ms, from one of 300,000 {long:.2f} ms,",
              f"ratio {long / short:.2f} (goal ≤ 1.5)")


def longest_waits_ms(keys, event):
    """Writes each key again and again during `event`. Returns the longest time between two replies for each."""
    longest, is_over = dict.fromkeys(keys, 0), threading.Event()

    def write(key, client):
        last = time.monotonic()
        while not is_over.wait(0.002):
            with contextlib.suppress(RuntimeError):
                client.one("SET", key, "1")
                longest[key], last = max(longest[key], (time.monotonic() - last) * 1000), time.monotonic()

    threads = [threading.Thread(target=write, args=(key, connect(FIRST_PORT))) for key in keys]
    for thread in threads:
        thread.start()
    try:
        time.sleep(0.1)
        event()
        time.sleep(1)
    finally:
        is_over.set()
    for thread in threads:
        thread.join()
    return list(longest.values())


def split(options):
    def measure(nodes):
        with cluster(options, nodes, 1) as one:
            one.write(1_000_000, 64)
            time.sleep(1.5)
            return longest_waits_ms("ba", lambda: one.first.one("RAFT.GROUP", "SPLIT", "0"))

    for nodes in (1, 3):
        staying, leaving = map(median, zip(*(measure(nodes) for _ in range(options.rounds))))
        print(f"a split of 1M keys on {nodes} node(s) pauses keys that stay for {staying:.0f} ms,",
              f"those that leave for {leaving:.0f} ms (goal ≤ 50)")


def idle(options):
    for groups in (1, 64):
        with cluster(options, 3, groups) as one:
            one.rebalance()
            time.sleep(4)
            before = one.processor_s()
            time.sleep(10)
            shares = (f"{(now - then) / 10:.1%}" for now, then in zip(one.processor_s(), before))
            print(f"{groups} idle group(s): the nodes take {', '.join(shares)} of a core (goal ≤ 2%)")


def memory(options):
    def measure(nodes, groups):
        with cluster(options, nodes, groups) as one:
            one.rebalance()
            one.first.one("CONFIG", "SET", "raft-ordered-pipelines", "no")
            one.write(4_000_000, 64)
            time.sleep(7)
            return sum(one.resident_mb()) / nodes, max(one.resident_mb())

    (three, _), (six, most) = measure(3, 1), measure(6, 8)
    print(f"4M keys, MB per node: three nodes and one group {three:.0f}, six and eight {six:.0f} (at most {most:.0f}),",
          f"ratio {six / three:.2f} (goal ≤ 0.6)")


def failover(options):
    own, others = [], []
    for nth in range(options.rounds):
        with cluster(options, 6, 8) as one:
            one.rebalance()
            leaders = one.leaders()
            lost = [id for id in leaders if id != 1][nth % 5]
            waits_ms = longest_waits_ms(KEYS, lambda: one.nodes[lost - 1].send_signal(signal.SIGKILL))
            for leader, wait_ms in zip(leaders, waits_ms):
                (own if leader == lost else others).append(wait_ms)
    print(f"one node of six is killed: its groups pause for {median(own):.0f} ms (p50; goal ≤ 350; at most {max(own):.0f}),",
          f"the others for {median(others):.0f} ms (at most {max(others):.0f})")


def run(options):
    for row in (writes, transaction, move, split, idle, memory, failover):
        if any(fnmatch.fnmatch(row.__name__, pattern) for pattern in options.only.split(",")):
            row(options)
            sys.stdout.flush()
