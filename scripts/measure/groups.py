"""Several Raft groups beside one: writes, syncs, a transaction, a split, and idle groups.

Usage: python3 scripts/measure/groups.py SERVER_BINARY. Needs redis-benchmark.
"""
import contextlib, os, re, statistics, subprocess, sys, tempfile, threading, time, urllib.request

from servers import Conn

PORTS = [21400 + os.getpid() % 100 * 3 + nth for nth in range(3)]
ADMIN_ABOVE = 300


def connect(port):
    for _ in range(200):
        with contextlib.suppress(OSError):
            return Conn(port)
        time.sleep(0.05)
    sys.exit(f"no server at port {port}")


@contextlib.contextmanager
def cluster(groups):
    """Three nodes, of which the first leads all groups. Yields a connection to it, and the processes."""
    with contextlib.ExitStack() as stack:
        nodes = []
        for port in PORTS:
            place = stack.enter_context(tempfile.TemporaryDirectory())
            args = f"--port {port} --admin-port {port + ADMIN_ABOVE} --raft yes --dir {place}".split()
            nodes.append(stack.enter_context(subprocess.Popen([sys.argv[1], *args], stdout=subprocess.DEVNULL)))
            stack.callback(nodes[-1].kill)
        first = connect(PORTS[0])
        first.one("RAFT.CLUSTER", "INIT", "GROUPS", str(groups))
        for port in PORTS[1:]:
            connect(port).one("RAFT.CLUSTER", "JOIN", f"127.0.0.1:{PORTS[0]}")
        yield first, nodes


def syncs():
    page = urllib.request.urlopen(f"http://127.0.0.1:{PORTS[0] + ADMIN_ABOVE}/metrics").read().decode()
    return int(re.search(r"wal_fsync_duration_seconds_count (\d+)", page)[1])


def processor_s(nodes):
    fields = [open(f"/proc/{node.pid}/stat").read().split() for node in nodes]
    return sum(int(of[13]) + int(of[14]) for of in fields) / os.sysconf("SC_CLK_TCK")


def took_ms(work, *args):
    began = time.monotonic()
    work(*args)
    return (time.monotonic() - began) * 1000


def write(count, pipeline):
    args = f"-p {PORTS[0]} -t set -c 64 -n {count} -P {pipeline} -r 1000000000 -q".split()
    subprocess.run(["redis-benchmark", *args], check=True, stdout=subprocess.DEVNULL)


def writes(groups):
    with cluster(groups) as (first, nodes):
        for count, pipeline in [(60_000, 1), (300_000, 16)]:
            synced, used_s = syncs(), processor_s(nodes)
            took_s = took_ms(write, count, pipeline) / 1000
            print(f"{groups} groups, pipeline {pipeline}: {count / took_s:.0f} writes/s,",
                  f"{(syncs() - synced) / took_s:.0f} syncs/s, {(processor_s(nodes) - used_s) / count * 1e6:.0f} µs each")
        pairs = [(took_ms(first.one, "SET", "a", "1"), took_ms(first.one, "MSET", "a", "1", "c", "1")) for _ in range(500)]
        print("{} groups: p50 of SET {:.2f} ms, of MSET {:.2f} ms".format(groups, *map(statistics.median, zip(*pairs))))


def split():
    with cluster(1) as (first, _):
        write(1_000_000, 64)
        splitting, pause_ms = threading.Thread(target=connect(PORTS[0]).one, args=("RAFT.GROUP", "SPLIT", "0")), 0
        splitting.start()
        while splitting.is_alive():
            pause_ms = max(pause_ms, took_ms(first.one, "SET", "a", "1"))
        print(f"a split of 1M keys pauses a client for {pause_ms:.0f} ms")


def idle():
    with cluster(64) as (_, nodes):
        used_s = processor_s(nodes)
        time.sleep(5)
        print(f"64 idle groups take {(processor_s(nodes) - used_s) / 5 / len(nodes):.1%} of a core per node")


writes(1)
writes(8)
split()
idle()
