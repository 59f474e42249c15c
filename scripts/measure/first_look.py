"""What people see who try redis-benchmark with its defaults: the table of `bench --first-look`."""
import statistics

from measure.load import benchmark, costs
from measure.servers import Conn

VALUE = "xxx"
LIST = f"RPUSH mylist {' '.join([VALUE] * 10)}"
MSET = "MSET " + " ".join([f"key:__rand_int__ {VALUE}"] * 10)

# The default tests of redis-benchmark, as it sends them. The last item is what fills the key that
# the test empties, ten elements at a time.
DEFAULTS = [
    ("PING", "PING", None), ("SET", f"SET key:__rand_int__ {VALUE}", None),
    ("GET", "GET key:__rand_int__", None), ("INCR", "INCR counter:__rand_int__", None),
    ("LPUSH", f"LPUSH mylist {VALUE}", None), ("RPUSH", f"RPUSH mylist {VALUE}", None),
    ("LPOP", "LPOP mylist", LIST), ("RPOP", "RPOP mylist", LIST),
    ("SADD", "SADD myset element:__rand_int__", None),
    ("HSET", f"HSET myhash element:__rand_int__ {VALUE}", None), ("SPOP", "SPOP myset", None),
    ("ZADD", "ZADD myzset 0 element:__rand_int__", None), ("ZPOPMIN", "ZPOPMIN myzset", None),
    ("LRANGE 100", "LRANGE mylist 0 99", LIST), ("LRANGE 600", "LRANGE mylist 0 599", LIST),
    ("MSET of 10", MSET, None),
]
ten = lambda text: " ".join([text] * 10)
# One key with random members, which two client threads write at once.
HOT = [
    ("SET", f"SET key {VALUE}", None), ("GET", "GET key", None), ("INCR", "INCR counter", None),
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
    ("SET", f"SET key:__rand_int__ {VALUE}", None), ("GET", "GET key:__rand_int__", None),
    ("INCR", "INCR counter:__rand_int__", None),
    ("HSET", f"HSET hash:__rand_int__ field {VALUE}", None),
    ("ZADD", "ZADD sorted:__rand_int__ 1 member", None),
]
# title, tests, pipeline, client threads, number of random numbers
PARTS = [
    ("defaults of redis-benchmark", DEFAULTS, 1, 1, None),
    ("defaults of redis-benchmark", DEFAULTS, 16, 1, None),
    ("one hot key, two client threads", HOT, 16, 2, 1_000_000),
    ("random keys", SPREAD, 64, 1, 1_000_000),
]


def run_test(servers, test, pipeline, threads, keys, args):
    """Returns, for each server, the rounds' triples of `costs`."""
    name, command, filler = test
    found, requests = [[] for _ in servers], []
    for server in servers:
        Conn(server.port).one("FLUSHALL")
        rate = costs(server, command, pipeline, 20_000 if pipeline == 1 else 200_000, keys, threads)[0]
        requests.append(int(rate * args.seconds) + 1000)
    # What takes elements away must find enough of them on every server.
    fill = max(requests) // 10 + 1000
    for n in range(args.rounds):
        order = range(len(servers)) if n % 2 == 0 else reversed(range(len(servers)))
        for at in order:
            Conn(servers[at].port).one("FLUSHALL")
            if filler:
                benchmark(servers[at], filler, 64, keys or 1, requests=fill)
            found[at].append(costs(servers[at], command, pipeline, requests[at], keys, threads))
    return found


def run(servers, args, wanted):
    """Prints the tables. The last server is Holdfast, the others are what it is compared with."""
    *peers, _ = servers
    for title, tests, pipeline, threads, keys in PARTS:
        tests = [test for test in tests if wanted(test[0])]
        if not tests:
            continue
        print(f"\n{title}, pipeline {pipeline}")
        print(f"{'':12}{'holdfast':>12}{'p99 ms':>8}{'ns each':>9}"
              + "".join(f"  | ×{peer.name[:14]:>14}{'p99':>7}{'ns each':>9}" for peer in peers))
        for test in tests:
            *others, ours = run_test(servers, test, pipeline, threads, keys, args)
            middle = lambda rounds, column: statistics.median(r[column] for r in rounds)
            line = (f"{test[0]:12}{middle(ours, 0):12,.0f}{middle(ours, 1):8.2f}"
                    f"{middle(ours, 2):9,.0f}")
            for other in others:
                ratios = [statistics.median(o[c] / t[c] if t[c] else 0 for o, t in zip(ours, other))
                          for c in range(3)]
                line += f"  | {ratios[0]:15.2f}{ratios[1]:7.2f}{ratios[2]:9.2f}"
            print(line, flush=True)
    print(f"\n{'idle':12}" + "; ".join(
        f"{server.name}: {woken:.0f} wake-ups and {used * 1000:.2f} ms of processor time per second"
        for server in reversed(servers) for woken, used in [server.idle_cost(5)]))
