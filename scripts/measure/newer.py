"""Commands that Redis 7.0 lacks, beside their nearest form there: the tables of `bench --newer`."""
import re, statistics, time

from measure.load import costs
from measure.servers import Conn

PIPELINE = 16
KEYS = 100_000
# The goals: ratios to Redis of throughput and of processor time, and bytes that a TTL may add.
RATE_MIN, TIME_MAX, TTL_BYTES_MAX = 1.0, 0.85, 16
KEY, VALUE, DAY_S = "key:__rand_int__", "x" * 16, 86_400

# The simplest rate limiter that Redis 7.0 can run atomically.
LIMIT = ("local n = redis.call('incr', KEYS[1]) "
         "if n == 1 then redis.call('expire', KEYS[1], ARGV[1]) end return n")


def numbers(count):
    """The numbers as redis-benchmark writes them for __rand_int__."""
    return (f"{n:012}" for n in range(count))


def strings(conn):
    conn.pipeline(("SET", f"key:{n}", VALUE) for n in numbers(KEYS))


def sets(conn):
    for key, first in ("a", 0), ("b", 10):
        conn.many("SADD", key, ((f"member:{n}",) for n in range(first, first + 20)))


def members(conn):
    conn.many("ZADD", "sorted", (("1", f"m{n}") for n in numbers(KEYS)))


def repeat(conn, count, call):
    """Runs a call with n from 0 to count - 1 in scripts, so that no reply has to be read."""
    for first in range(0, count, 1000):
        last = min(first + 1000, count) - 1
        conn.one("EVAL", f"for n = 0 + ARGV[1], 0 + ARGV[2] do redis.call({call}) end", "1",
                 "stream", str(first), str(last))


def pending(conn):
    repeat(conn, KEYS, "'xadd', KEYS[1], n .. '-1', 'f', 'v'")
    conn.one("XGROUP", "CREATE", "stream", "group", "0")
    repeat(conn, KEYS // 100,
           "'xreadgroup', 'group', 'group', 'c', 'count', 100, 'streams', KEYS[1], '>'")


# Name, our command, the nearest form of Redis 7.0, and what fills the keys before each round.
ROWS = [
    ("INCREX", f"INCREX {KEY} UBOUND 1000000 EX 600 ENX", f"INCR {KEY}", None),
    ("CL.THROTTLE", f"CL.THROTTLE {KEY} 100 100 600", f"EVALSHA {{limit}} 1 {KEY} 600", None),
    ("SET IFDNE", f"SET {KEY} {VALUE} IFDNE {'0' * 16}", f"SET {KEY} {VALUE} XX", strings),
    ("MSETEX", f"MSETEX 1 {KEY} {VALUE} EX 600", f"SET {KEY} {VALUE} EX 600", None),
    ("XADD IDMP", f"XADD stream IDMP producer __rand_int__ * f {VALUE}",
     f"XADD stream * f {VALUE}", None),
    ("XADD DELAY", f"XADD stream AT 10__rand_int__ * f {VALUE}",
     "ZADD delayed 10__rand_int__ __rand_int__:__rand_int__", None),
    ("XNACK", "XNACK stream group FAIL IDS 1 __rand_int__-1",
     "XCLAIM stream group other 0 __rand_int__-1 JUSTID", pending),
    ("SUNIONCARD", "SUNIONCARD 2 a b", "SUNIONSTORE c a b", sets),
    ("ZEXPIRE", "ZPEXPIREAT sorted 10__rand_int__ MEMBERS 1 m__rand_int__",
     "ZADD sorted 10__rand_int__ m__rand_int__", members),
]


def run_row(sides, fill, args):
    """Returns, for each pair of a server and its command, the rounds' triples of `costs`."""
    def once(at, requests):
        server, command = sides[at]
        conn = Conn(server.port)
        conn.one("FLUSHALL", "SYNC")
        if fill:
            fill(conn)
        return costs(server, command, PIPELINE, requests, KEYS)
    # Both get the same number of requests, so that their values grow to the same size.
    requests = int(max(once(at, 20_000)[0] for at in (0, 1)) * args.seconds) + 1000
    found = [[], []]
    for n in range(args.rounds):
        for at in (0, 1) if n % 2 == 0 else (1, 0):
            found[at].append(once(at, requests))
    return found


def speed(redis, ours, rows, args):
    """Prints the table. Returns the number of rows that miss a goal."""
    limit = Conn(redis.port).one("SCRIPT", "LOAD", LIMIT).split()[1].decode()
    print(f"\npipeline {PIPELINE}; goals: rate ≥ {RATE_MIN} ×, processor time ≤ {TIME_MAX} ×")
    print(f"{'':13}{'holdfast':>11}{'ns each':>9}  {'':12}{'redis':>11}{'ns each':>9}"
          f"{'× rate':>8}{'× time':>8}")
    missed = 0
    for name, command, nearest, fill in rows:
        new, old = run_row([(ours, command), (redis, nearest.format(limit=limit))], fill, args)
        middle = lambda rounds, column: statistics.median(r[column] for r in rounds)
        rate, used = (statistics.median(n[c] / max(o[c], 1) for n, o in zip(new, old))
                      for c in (0, 2))
        passes = rate >= RATE_MIN and used <= TIME_MAX
        missed += not passes
        print(f"{name:13}{middle(new, 0):11,.0f}{middle(new, 2):9,.0f}  {nearest.split()[0]:12}"
              f"{middle(old, 0):11,.0f}{middle(old, 2):9,.0f}{rate:8.2f}{used:8.2f}"
              f"  {'pass' if passes else 'MISS'}", flush=True)
    return missed


def used_memory(conn):
    """Returns the bytes in use, after the server has had time to free what was deleted."""
    time.sleep(1)
    return int(re.search(rb"used_memory:(\d+)", conn.one("INFO", "memory")).group(1))


def delayed(ours, args, count=1_000_000):
    """Prints what delayed messages cost while they wait."""
    def idle_ms():
        # The server returns unused memory within 5 s after a load. That is not a cost of waiting.
        time.sleep(6)
        return ours.idle_cost(args.seconds)[1] * 1000
    conn = Conn(ours.port)
    conn.one("FLUSHALL", "SYNC")
    empty_ms, before = idle_ms(), used_memory(conn)
    repeat(conn, count, f"'xadd', KEYS[1], 'delay', {DAY_S * 1000} + n, '*', 'f', '{VALUE}'")
    waiting_ms, used = idle_ms(), used_memory(conn) - before
    reported = int(conn.one("MEMORY", "USAGE", "stream")[1:])
    print(f"\n{count:,} delayed messages of {len(VALUE)} bytes: {used / count:.0f} bytes each "
          f"(MEMORY USAGE: {reported / count:.0f}); {waiting_ms:.2f} ms of processor time per idle "
          f"second ({empty_ms:.2f} without them)", flush=True)


def member_ttl(ours):
    """Prints the bytes of a member without and with a TTL. Returns how many rows miss the goal."""
    print(f"\n{'bytes per member':26}{'no TTL':>8}{'TTL':>8}{'more':>8}  goal: ≤ {TTL_BYTES_MAX}")
    conn, missed = Conn(ours.port), 0
    expire = "redis.call(ARGV[1], KEYS[1], ARGV[2], 'members', #ARGV - 2, unpack(ARGV, 3))"
    for name, letter, score in ("sets", "S", ()), ("sorted sets", "Z", ("1",)):
        for size in 100, KEYS:
            conn.one("FLUSHALL", "SYNC")
            groups = [(f"key:{first // size}", [f"member:{first + n:09}" for n in range(100)])
                      for first in range(0, KEYS, 100)]
            empty = used_memory(conn)
            conn.pipeline((f"{letter}ADD", key, *(a for m in group for a in (*score, m)))
                          for key, group in groups)
            plain = (used_memory(conn) - empty) / KEYS
            conn.pipeline(("EVAL", expire, "1", key, f"{letter}EXPIRE", str(DAY_S), *group)
                          for key, group in groups)
            mortal = (used_memory(conn) - empty) / KEYS
            passes = mortal - plain <= TTL_BYTES_MAX
            missed += not passes
            print(f"{f'{name} of {size:,}':26}{plain:8.1f}{mortal:8.1f}{mortal - plain:8.1f}"
                  f"  {'pass' if passes else 'MISS'}", flush=True)
    return missed


def run(redis, ours, args, wanted):
    """Prints the tables. Returns the number of rows that miss a goal."""
    rows = [row for row in ROWS if wanted(row[0])]
    missed = speed(redis, ours, rows, args) if rows else 0
    if wanted("DELAYED"):
        delayed(ours, args)
    return missed + (member_ttl(ours) if wanted("MEMBER_TTL") else 0)
