"""What people see who try redis-benchmark with its defaults: the table of `bench --first-look`."""
import statistics, time
from math import inf

from measure import host
from measure.load import costs
from measure.servers import Conn

VALUE = "xxx"
LIST = f"RPUSH mylist {' '.join([VALUE] * 10)}"
MSET = "MSET " + " ".join([f"key:__rand_int__ {VALUE}"] * 10)

# The default tests of redis-benchmark, as it sends them. The last item is what fills the keys that
# the test reads or empties, ten elements at a time.
DEFAULTS = [
    ("PING inline", "-t ping_inline", None),
    ("PING", "PING", None), ("SET", f"SET key:__rand_int__ {VALUE}", None),
    ("GET", "GET key:__rand_int__", MSET), ("INCR", "INCR counter:__rand_int__", None),
    ("LPUSH", f"LPUSH mylist {VALUE}", None), ("RPUSH", f"RPUSH mylist {VALUE}", None),
    ("LPOP", "LPOP mylist", LIST), ("RPOP", "RPOP mylist", LIST),
    ("SADD", "SADD myset element:__rand_int__", None),
    ("HSET", f"HSET myhash element:__rand_int__ {VALUE}", None), ("SPOP", "SPOP myset", None),
    ("ZADD", "ZADD myzset 0 element:__rand_int__", None), ("ZPOPMIN", "ZPOPMIN myzset", None),
    *[(f"LRANGE {n}", f"LRANGE mylist 0 {n - 1}", LIST) for n in (100, 300, 500, 600)],
    ("MSET of 10", MSET, None),
]
ten = lambda text: " ".join([text] * 10)
# One key with random members, which two client threads write at once.
HOT = [
    ("SET", f"SET key {VALUE}", None), ("GET", "GET key", f"SET key {VALUE}"),
    ("INCR", "INCR counter", None),
    ("LPUSH", f"LPUSH list {VALUE}", None), ("LPOP", "LPOP list", f"RPUSH list {ten(VALUE)}"),
    ("SADD", "SADD set __rand_int__", None), ("SPOP", "SPOP set", f"SADD set {ten('__rand_int__')}"),
    ("HSET", f"HSET hash __rand_int__ {VALUE}", None),
    ("ZADD", "ZADD sorted __rand_int__ __rand_int__", None),
    ("ZPOPMIN", "ZPOPMIN sorted", f"ZADD sorted {ten('__rand_int__ __rand_int__')}"),
]
# Many keys: here the commands themselves are the cost.
SPREAD = [
    # The same bytes as a GET for a handler that does nothing.
    ("ECHO", "ECHO key:__rand_int__", None),
    ("SET", f"SET key:__rand_int__ {VALUE}", None), ("GET", "GET key:__rand_int__", MSET),
    ("INCR", "INCR counter:__rand_int__", None),
    ("HSET", f"HSET hash:__rand_int__ field {VALUE}", None),
    ("ZADD", "ZADD sorted:__rand_int__ 1 member", None),
]
# title, tests, pipeline, client threads, number of random numbers, and the floors of SET and GET beside redis-server:
# the least throughput, the greatest p99 and the greatest processor time
PARTS = [
    ("defaults of redis-benchmark", DEFAULTS, 1, 1, None, (0.9, inf, inf)),
    ("defaults of redis-benchmark", DEFAULTS, 16, 1, None, (0, inf, 0.6)),
    ("one hot key, two client threads", HOT, 16, 2, 1_000_000, (0, inf, inf)),
    ("random keys", SPREAD, 64, 1, 1_000_000, (0, inf, inf)),
]
# The servers take turns this often within a round, in seconds. The speed of a shared machine changes
# by more within seconds than the servers differ. The default run of redis-benchmark is as short.
TURN = 0.4
# Random members of so wide a range seldom repeat, so a set gets about as many as are sent.
DISTINCT = 2_000_000_000
# A server counts as idle this many seconds after its last command.
SETTLE = 6


def prepare(server, filler, requests, keys):
    """Empties the server, then sends the command `filler` `requests` times."""
    Conn(server.port).one("FLUSHALL")
    # A server may free the old data in the background, which is no cost of the next test.
    while server.idle_cost(0.03)[1] > 0.3:
        pass
    if filler:
        costs(server, filler, 64, requests, keys)


def run_test(servers, test, pipeline, threads, keys, args):
    """Returns, for each server, the rounds' triples of `costs`."""
    name, command, filler = test
    only_reads = name.startswith(("GET", "LRANGE"))
    found, requests = [[] for _ in servers], []
    for server in servers:
        prepare(server, filler, keys // 3 if keys and only_reads else 30_000, keys)
        sample = 10_000 if pipeline == 1 or name.startswith("LRANGE") else 200_000
        requests.append(int(costs(server, command, pipeline, sample, keys)[0] * args.seconds) + 1000)
    if keys and "__rand_int__" in command:
        # The number of requests decides how large the data grows, and how many of them create a key.
        # So every server gets as many as the fastest.
        requests = [max(requests)] * len(servers)
    # What takes elements away must find enough of them on every server.
    fill = max(requests) // 10 + 1000
    turns = max(1, round(args.seconds / TURN))
    for n in range(args.rounds):
        for server in servers if not only_reads else []:
            prepare(server, filler, fill, keys and DISTINCT)
        taken, before = [[] for _ in servers], [server.cpu_s() for server in servers]
        for turn in range(turns):
            for at in sorted(range(len(servers)), reverse=(n + turn) % 2 == 1):
                part = requests[at] // turns
                taken[at].append(costs(servers[at], command, pipeline, part, keys, threads))
        for at, server in enumerate(servers):
            rates, p99s, _ = zip(*taken[at])
            # This includes what the server has done between its turns.
            used_ns = (server.cpu_s() - before[at]) / requests[at] * 1e9
            found[at].append((statistics.harmonic_mean(rates), statistics.median(p99s), used_ns))
    return found


def verdict(ratios, floors):
    """Names the floors that these ratios miss."""
    (rate, p99, used), (rate_min, p99_max, used_max) = (round(r, 2) for r in ratios), floors
    misses = {"throughput": rate < rate_min, "p99": p99 > p99_max, "time": used > used_max}
    missed = ", ".join(name for name, is_missed in misses.items() if is_missed)
    return missed and f"  missed: {missed}"


def run(servers, args, wanted):
    """Prints the tables. The last server is Holdfast, the others are what it is compared with."""
    *peers, _ = servers
    for title, tests, pipeline, threads, keys, floors in PARTS:
        tests = [test for test in tests if wanted(test[0])]
        if not tests:
            continue
        print(f"\n{title}, pipeline {pipeline}")
        print(f"{'':12}{'holdfast':>12}{'p99 ms':>8}{'ns each':>9}"
              + "".join(f"  | ×{peer.name[:14]:>14}{'p99':>7}{'ns each':>9}" for peer in peers))
        for test in tests:
            began = host.ticks()
            *others, ours = run_test(servers, test, pipeline, threads, keys, args)
            middle = lambda rounds, column: statistics.median(r[column] for r in rounds)
            line = (f"{test[0]:12}{middle(ours, 0):12,.0f}{middle(ours, 1):8.2f}"
                    f"{middle(ours, 2):9,.0f}")
            for other in others:
                ratios = [statistics.median(o[c] / t[c] if t[c] else 0 for o, t in zip(ours, other))
                          for c in range(3)]
                line += f"  | {ratios[0]:15.2f}{ratios[1]:7.2f}{ratios[2]:9.2f}"
                if other is others[0]:
                    missed = verdict(ratios, floors) if test[0] in ("SET", "GET") else ""
            print(line + missed + host.warning(began), flush=True)
    # After a load a server returns memory, and its averages need time to fall to 0.
    time.sleep(SETTLE)
    print(f"\n{'idle':12}" + "; ".join(
        f"{server.name}: {woken:.0f} wake-ups and {used * 1000:.2f} ms of processor time per second"
        for server in reversed(servers) for woken, used in [server.idle_cost(10)]))
