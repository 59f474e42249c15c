"""Loads for the commands on keys. A command that changes its data shares a cycle with one that undoes the change."""

import json
import random

from .load import Data, family

SMALL, LARGE = 10, 10_000
# Small values are spread over so many keys. A large one has a single key.
SMALL_KEYS = 512
MEGABYTE = 1 << 20
# In the year 2096.
LATER = {"LATER": "4000000000", "LATERMS": "4000000000000"}


def text(length: int) -> str:
    """Returns JSON that compresses about as well as an application's."""
    numbers = random.Random(length)
    return json.dumps([{"id": numbers.getrandbits(40), "state": "waiting"} for _ in range(length // 32 + 1)])[:length]


def collections(fill: str) -> list[Data]:
    """`$M` is the member in the middle, and `$MID` its rank. The `OTHER` lists have half of their members in common with the rest."""
    def sized(name: str, length: int, keys: int) -> Data:
        numbers, others = range(length), range(length // 2, length + length // 2)
        return Data(name, fill, keys, {"M": f"m{length // 2:05}", "MID": str(length // 2), **LATER}, {
            "MEMBERS": [f"m{n:05}" for n in numbers],
            "OTHERMEMBERS": [f"m{n:05}" for n in others],
            "NUMBERS": numbers,
            "FIELDS": [word for n in numbers for word in (f"m{n:05}", n)],
            "SCORES": [word for n in numbers for word in (n + 0.25, f"m{n:05}")],
            "OTHERSCORES": [word for n in others for word in (n + 0.25, f"m{n:05}")],
            "EQUALSCORES": [word for n in numbers for word in (0, f"m{n:05}")],
            "PLACES": [word for n in numbers for word in (13 + n % 100 / 100, 52 + n // 100 / 100, f"m{n:05}")]})

    return [sized("small", SMALL, SMALL_KEYS), sized("large", LARGE, 1)]


def integers(count: int) -> Data:
    """Two sets of scattered integers, with half of their members in common."""
    numbers = random.Random(count).sample(range(1_000_000), count + count // 2)
    return Data(f"of {count} integers", "SADD k:$N @SOME; SADD other:$N @OTHERS", 32,
                lists={"SOME": numbers[:count], "OTHERS": numbers[-count:]})


def strings(fill: str) -> list[Data]:
    return [Data("small", fill, SMALL_KEYS, {"V": text(16), **LATER}), Data("large", fill, 1, {"V": text(MEGABYTE), **LATER})]


def several_keys(count: int) -> Data:
    keys = [f"k:{n}" for n in range(count)]
    return Data(f"of {count}", "MSET @PAIRS", values={"COUNT": str(count)},
                lists={"KEYS": keys, "PAIRS": [word for key in keys for word in (key, text(16))]})


def stream(name: str, length: int, keys: int) -> Data:
    """The group `g` has all entries pending, and `fresh` has read none."""
    add = "for n = 1, ARGV[1] do redis.call('XADD', KEYS[1], n .. '-1', 'name', 'job', 'data', n) end"
    return Data(name, "EVAL $ADD 1 k:$N $LEN; XGROUP CREATE k:$N g 0; XGROUP CREATE k:$N fresh 0;"
                      "XREADGROUP GROUP g c STREAMS k:$N >", keys, {"ADD": add, "LEN": str(length), "ID": f"{length // 2}-1"})


def shared_lock(holders: int) -> Data:
    return Data(f"of {holders} holders", "LOCK.ACQUIRE k owner:$N 3600000 SHARED; TOKEN = LOCK.RENEW k owner:0 3600000", holders)


def expiring(prefix: str, noun: str, fill: str) -> tuple[list[Data], str]:
    """The commands for the expiry of fields or members."""
    one = f"{noun} 1 $M"
    return collections(f"{fill}; {prefix}EXPIRE k:$N 3600 {one}"), f"""
        {prefix}EXPIRE k:$N 3600 {one}
        {prefix}PEXPIRE k:$N 3600000 {one}
        {prefix}EXPIREAT k:$N $LATER {one}
        {prefix}PEXPIREAT k:$N $LATERMS {one}
        {prefix}PERSIST k:$N {one}; {prefix}EXPIRE k:$N 3600 {one}
        {prefix}TTL k:$N {one}
        {prefix}PTTL k:$N {one}
        {prefix}EXPIRETIME k:$N {one}
        {prefix}PEXPIRETIME k:$N {one}"""


def whole_values(kind: str, fill: str) -> tuple[list[Data], str]:
    return collections(f"{fill}; DUMP = DUMP k:0"), f"""
        DUMP {kind}: DUMP k:$N
        RESTORE {kind}: RESTORE k:$N 0 $DUMP REPLACE
        COPY+DEL {kind}: COPY k:$N to:$N; DEL to:$N
        MEMORY USAGE {kind}: MEMORY USAGE k:$N"""


STRINGS = [
    (strings("SET k:$N $V; SET other:$N $V; DUMP = DUMP k:0"), """
        GET k:$N
        SET k:$N $V
        SET EX: SET k:$N $V EX 3600
        SET NX+DEL: SET new:$N $V NX PX 30000; DEL new:$N
        SETEX k:$N 3600 $V
        PSETEX k:$N 3600000 $V
        SETNX new:$N $V; UNLINK new:$N
        GETSET k:$N $V
        GETEX k:$N EX 3600
        GETDEL k:$N; SET k:$N $V
        DELEX k:$N IFEQ $V; SET k:$N $V
        DELIFEQ k:$N $V; SET k:$N $V
        APPEND new:$N $V; APPEND new:$N $V; DEL new:$N
        GETRANGE k:$N 2 -3
        SUBSTR k:$N 2 9
        SETRANGE k:$N 4 abcd
        STRLEN k:$N
        DIGEST k:$N
        DUMP k:$N
        RESTORE k:$N 0 $DUMP REPLACE
        COPY k:$N to:$N REPLACE
        GETBIT k:$N 77
        SETBIT k:$N 77 1; SETBIT k:$N 77 0
        BITCOUNT k:$N
        BITFIELD k:$N INCRBY u8 8 1 GET i16 32
        BITFIELD_RO k:$N GET u8 8
        BITOP AND: BITOP AND to:$N k:$N other:$N
        BITOP XOR: BITOP XOR to:$N k:$N other:$N
        BITOP NOT: BITOP NOT to:$N k:$N
        BITOP ONE: BITOP ONE to:$N k:$N other:$N"""),
    ([Data("small", "SETBIT k:$N 127 1", SMALL_KEYS), Data("large", f"SETBIT k:$N {8 * MEGABYTE - 1} 1")],
     "BITPOS k:$N 1\nBITRANGEINTARRAY k:$N 0 -1"),
    ([Data(name, "MSET a $A b $B", values={"A": text(length), "B": text(length + 1)})
      for name, length in (("small", 16), ("large", 1000))], "LCS a b"),
    ([Data("of 16 kB", "SET k:$N $V", 100, {"V": text(16_000)})], "SET k:$N $V\nGET k:$N"),
    ([Data("", "SET k:$N 1000 EX 3600", SMALL_KEYS, LATER)], """
        GET absent: GET absent:$N
        INCR k:$N
        DECR k:$N
        INCRBY k:$N 7
        DECRBY k:$N 7
        INCRBYFLOAT k:$N 0.25
        INCREX k:$N BYINT 1 EX 3600
        CL.THROTTLE limit:$N 1000000 1000 1
        EXISTS k:$N
        TYPE k:$N
        TOUCH k:$N
        TTL k:$N
        PTTL k:$N
        EXPIRETIME k:$N
        PEXPIRETIME k:$N
        EXPIRE k:$N 3600
        PEXPIRE k:$N 3600000
        EXPIREAT k:$N $LATER
        PEXPIREAT k:$N $LATERMS
        PERSIST k:$N; EXPIRE k:$N 3600
        RENAME k:$N to:$N; RENAME to:$N k:$N
        RENAMENX k:$N to:$N; RENAMENX to:$N k:$N
        MOVE k:$N 1; SELECT 1; MOVE k:$N 0; SELECT 0
        OBJECT ENCODING: OBJECT ENCODING k:$N
        OBJECT IDLETIME: OBJECT IDLETIME k:$N
        OBJECT REFCOUNT: OBJECT REFCOUNT k:$N
        MULTI of 2: MULTI; INCR k:$N; EXPIRE k:$N 3600; EXEC
        WATCH k:$N; GET k:$N; MULTI; INCR k:$N; EXEC
        WATCH k:$N; UNWATCH
        MULTI; INCR k:$N; DISCARD"""),
    ([Data("", "SET k:$N 1", SMALL_KEYS, directives=("--maxmemory-policy", "allkeys-lfu"))], "OBJECT FREQ: OBJECT FREQ k:$N"),
    ([Data("")], f"MULTI of 100: MULTI; {''.join(f'INCR k:{n}; ' for n in range(100))} EXEC"),
    ([several_keys(3), several_keys(100)], """
        MGET @KEYS
        MSET @PAIRS
        MSETEX $COUNT @PAIRS EX 3600
        EXISTS @KEYS
        DEL @KEYS; MSETNX @PAIRS"""),
]

HASHES = [
    (collections("HSET k:$N @FIELDS"), """
        HGET k:$N $M
        HMGET k:$N m00001 $M absent
        HEXISTS k:$N $M
        HSTRLEN k:$N $M
        HLEN k:$N
        HSET k:$N $M value
        HSET of all: HSET new:$N @FIELDS; DEL new:$N
        HMSET k:$N m00001 a $M b
        HSETNX k:$N new value; HDEL k:$N new
        HGETDEL k:$N FIELDS 1 $M; HSET k:$N $M value
        HGETEX k:$N EX 3600 FIELDS 1 $M
        HSETEX k:$N EX 3600 FIELDS 1 $M value
        HINCRBY k:$N $M 1
        HINCRBYFLOAT k:$N $M 0.25
        HGETALL k:$N
        HKEYS k:$N
        HVALS k:$N
        HRANDFIELD k:$N
        HRANDFIELD of 5: HRANDFIELD k:$N 5 WITHVALUES
        HSCAN k:$N 0 COUNT 100"""),
    expiring("H", "FIELDS", "HSET k:$N @FIELDS"),
    whole_values("hash", "HSET k:$N @FIELDS"),
]

LISTS = [
    (collections("RPUSH k:$N @MEMBERS"), """
        LPUSH k:$N new; RPOP k:$N
        RPUSH k:$N new; LPOP k:$N
        RPUSH of all: RPUSH new:$N @MEMBERS; DEL new:$N
        LPUSHX k:$N new; BRPOP k:$N 1
        RPUSHX k:$N new; BLPOP k:$N 1
        LMPOP 1 k:$N LEFT COUNT 2; RPUSH k:$N a b
        BLMPOP 1 1 k:$N LEFT COUNT 2; RPUSH k:$N a b
        LMOVE k:$N k:$N LEFT RIGHT
        BLMOVE k:$N to:$N LEFT RIGHT 1; BLMOVE to:$N k:$N LEFT RIGHT 1
        LMOVEM k:$N to:$N LEFT RIGHT COUNT 5 BULK; BLMOVEM to:$N k:$N LEFT RIGHT 1 COUNT 5 BULK
        RPOPLPUSH k:$N to:$N; BRPOPLPUSH to:$N k:$N 1
        LINSERT k:$N BEFORE $M new; LREM k:$N 1 new
        LTRIM k:$N 1 -1; RPUSH k:$N new
        LSET k:$N $MID value
        LINDEX k:$N $MID
        LLEN k:$N
        LPOS k:$N $M
        LRANGE k:$N 0 -1
        SORT k:$N ALPHA DESC"""),
    (collections("RPUSH k:$N @NUMBERS"), "SORT_RO k:$N DESC LIMIT 0 10"),
    whole_values("list", "RPUSH k:$N @MEMBERS"),
]

SETS = [
    (collections("SADD k:$N @MEMBERS; SADD other:$N @OTHERMEMBERS"), """
        SADD k:$N new; SREM k:$N new
        SADD of all: SADD new:$N @MEMBERS; DEL new:$N
        SMOVE k:$N to:$N $M; SMOVE to:$N k:$N $M
        SADD new:$N a b; SPOP new:$N; SPOP new:$N
        SPOP of all: SUNIONSTORE new:$N k:$N; SPOP new:$N $MID; SPOP new:$N $MID
        SADDEX new:$N EX 3600 MEMBERS 1 new; SREM new:$N new
        SCARD k:$N
        SISMEMBER k:$N $M
        SMISMEMBER k:$N m00001 $M absent
        SMEMBERS k:$N
        SRANDMEMBER k:$N
        SRANDMEMBER of 5: SRANDMEMBER k:$N 5
        SSCAN k:$N 0 COUNT 100
        SINTER k:$N other:$N
        SUNION k:$N other:$N
        SDIFF k:$N other:$N
        SINTERCARD 2 k:$N other:$N
        SUNIONCARD 2 k:$N other:$N
        SDIFFCARD 2 k:$N other:$N
        SINTERSTORE to:$N k:$N other:$N
        SUNIONSTORE to:$N k:$N other:$N
        SDIFFSTORE to:$N k:$N other:$N"""),
    (collections("SADD k:$N @NUMBERS"), "SISMEMBER numbers: SISMEMBER k:$N $MID\nSMEMBERS numbers: SMEMBERS k:$N"),
    ([integers(20), integers(250), integers(500)], """
        SADD of all: SADD new:$N @SOME; DEL new:$N
        SINTER k:$N other:$N
        SUNION k:$N other:$N
        SDIFF k:$N other:$N
        SINTERCARD 2 k:$N other:$N
        SINTERSTORE to:$N k:$N other:$N
        SUNIONSTORE to:$N k:$N other:$N
        SDIFFSTORE to:$N k:$N other:$N"""),
    expiring("S", "MEMBERS", "SADD k:$N @MEMBERS"),
    whole_values("set", "SADD k:$N @MEMBERS"),
]

SORTED_SETS = [
    (collections("ZADD k:$N @SCORES; ZADD other:$N @OTHERSCORES"), """
        ZADD k:$N $MID new; ZREM k:$N new
        ZADD of all: ZADD new:$N @SCORES; DEL new:$N
        ZINCRBY k:$N 3 $M; ZINCRBY k:$N -3 $M
        ZADD k:$N -1 new; ZPOPMIN k:$N
        ZADD k:$N 1e9 new; ZPOPMAX k:$N
        ZADD k:$N -1 new; BZPOPMIN k:$N 1
        ZADD k:$N 1e9 new; BZPOPMAX k:$N 1
        ZADD k:$N -1 new; ZMPOP 1 k:$N MIN
        ZADD k:$N -1 new; BZMPOP 1 1 k:$N MIN
        ZMOVE k:$N moved:$N MIN; BZMOVE moved:$N k:$N MIN 1
        ZMOVEMEMBER k:$N moved:$N MEMBERS 1 $M; ZMOVEMEMBER moved:$N k:$N MEMBERS 1 $M
        ZADD k:$N -1 new; ZREMRANGEBYRANK k:$N 0 0
        ZADD k:$N -1 new; ZREMRANGEBYSCORE k:$N -inf -1
        ZCARD k:$N
        ZSCORE k:$N $M
        ZMSCORE k:$N m00001 $M absent
        ZRANK k:$N $M
        ZREVRANK k:$N $M
        ZCOUNT k:$N 1 $MID
        ZRANGE k:$N 0 -1
        ZRANGE WITHSCORES: ZRANGE k:$N 0 -1 WITHSCORES
        ZREVRANGE k:$N 0 9 WITHSCORES
        ZRANGEBYSCORE k:$N $MID +inf WITHSCORES LIMIT 0 100
        ZREVRANGEBYSCORE k:$N $MID -inf LIMIT 0 100
        ZRANGESTORE to:$N k:$N 0 -1
        ZRANDMEMBER k:$N
        ZRANDMEMBER of 5: ZRANDMEMBER k:$N 5 WITHSCORES
        ZSCAN k:$N 0 COUNT 100
        ZINTER 2 k:$N other:$N
        ZUNION 2 k:$N other:$N WITHSCORES
        ZDIFF 2 k:$N other:$N
        ZINTERCARD 2 k:$N other:$N
        ZINTERSTORE to:$N 2 k:$N other:$N
        ZUNIONSTORE to:$N 2 k:$N other:$N
        ZDIFFSTORE to:$N 2 k:$N other:$N"""),
    (collections("ZADD k:$N @EQUALSCORES"), """
        ZLEXCOUNT k:$N - [$M
        ZRANGEBYLEX k:$N [$M + LIMIT 0 100
        ZREVRANGEBYLEX k:$N [$M - LIMIT 0 100
        ZREMRANGEBYLEX k:$N [$M [$M; ZADD k:$N 0 $M"""),
    (collections("GEOADD k:$N @PLACES"), """
        GEOADD k:$N 13.5 52.5 new; ZREM k:$N new
        GEODIST k:$N m00001 $M
        GEOHASH k:$N $M
        GEOPOS k:$N $M
        GEOSEARCH k:$N FROMMEMBER $M BYRADIUS 10 km ASC WITHDIST
        GEOSEARCH BYBOX: GEOSEARCH k:$N FROMLONLAT 13.05 52 BYBOX 20 20 km WITHCOORD
        GEOSEARCHSTORE to:$N k:$N FROMMEMBER $M BYRADIUS 10 km
        GEORADIUS k:$N 13.05 52 10 km
        GEORADIUS_RO k:$N 13.05 52 10 km COUNT 5
        GEORADIUSBYMEMBER k:$N $M 10 km
        GEORADIUSBYMEMBER_RO k:$N $M 10 km COUNT 5"""),
    expiring("Z", "MEMBERS", "ZADD k:$N @SCORES"),
    whole_values("sorted set", "ZADD k:$N @SCORES"),
]

HYPERLOGLOGS = [
    ([Data(name, "PFADD k:$N @MEMBERS own:$N", 30, lists={"MEMBERS": range(length), "KEYS": [f"k:{n}" for n in range(30)]})
      for name, length in (("small", SMALL), ("large", 5000))], """
        PFADD k:$N new
        PFCOUNT k:$N
        PFCOUNT of 30: PFCOUNT @KEYS
        PFMERGE to @KEYS"""),
]

STREAMS = [
    ([stream("small", SMALL, SMALL_KEYS), stream("large", LARGE, 1)], """
        XADD k:$N MAXLEN ~ $LEN * name job data 1
        XADD k:$N * name job data 1; XTRIM k:$N MAXLEN $LEN
        XADD new:$N 1-1 a b; XDEL new:$N 1-1; XSETID new:$N 2-1; DEL new:$N
        XADD new:$N 1-1 a b; XDELEX new:$N IDS 1 1-1; DEL new:$N
        XADD IDMP: XADD k:$N IDMP producer same * name job
        XCFGSET k:$N IDMP-MAXSIZE 100
        XLEN k:$N
        XRANGE k:$N - +
        XREVRANGE k:$N + - COUNT 10
        XREAD COUNT 10 STREAMS k:$N $ID
        XREADGROUP: XGROUP SETID k:$N fresh 0; XREADGROUP GROUP fresh c COUNT 10 NOACK STREAMS k:$N >
        XREADGROUP history: XREADGROUP GROUP g c COUNT 10 STREAMS k:$N 0
        XACK k:$N g $ID; XCLAIM k:$N g c 0 $ID FORCE
        XACKDEL k:$N g ACKED IDS 1 $ID; XCLAIM k:$N g c 0 $ID FORCE
        XNACK k:$N g FAIL IDS 1 $ID; XCLAIM k:$N g c 0 $ID
        XAUTOCLAIM k:$N g c 0 0 COUNT 10
        XPENDING k:$N g
        XPENDING range: XPENDING k:$N g - + 10
        XGROUP CREATE+DESTROY: XGROUP CREATE k:$N new 0; XGROUP DESTROY k:$N new
        XGROUP CREATECONSUMER+DELCONSUMER: XGROUP CREATECONSUMER k:$N g new; XGROUP DELCONSUMER k:$N g new
        XINFO STREAM: XINFO STREAM k:$N
        XINFO GROUPS: XINFO GROUPS k:$N
        XINFO CONSUMERS: XINFO CONSUMERS k:$N g"""),
]

LOCKS = [
    ([Data("", "LOCK.ACQUIRE k:$N owner 3600000", SMALL_KEYS)], """
        LOCK.ACQUIRE new:$N owner 30000; LOCK.RELEASE new:$N owner
        LOCK.RENEW k:$N owner 3600000
        LOCK.INFO k:$N
        LOCK.LIST 0"""),
    ([shared_lock(2), shared_lock(2000), shared_lock(20_000)], """
        LOCK.RENEW k owner:$N 3600000
        LOCK.RELEASE k owner:$N; LOCK.ACQUIRE k owner:$N 3600000 SHARED
        LOCK.CHECK k $TOKEN"""),
    ([Data(f"of {keys}", "LEASE = LEASE.GRANT 3600000; LOCK.ACQUIRE k:$N owner LEASE $LEASE", keys) for keys in (1, 100)], """
        LEASE.RENEW $LEASE
        LEASE.INFO $LEASE"""),
    ([Data("")], "LEASE.GRANT 1\nLEASE.REVOKE ended: LEASE.REVOKE 1"),
    ([Data("", "FEED.CREATE feed PREFIX k: MAXLEN 1000")], """
        SET with a feed: SET k:$N value
        FEED.CREATE new PREFIX other MAXLEN 1000; FEED.DROP new
        FEED.LIST"""),
]

KINDS = {"strings and keys": STRINGS, "hashes": HASHES, "lists": LISTS, "sets": SETS, "sorted sets and places": SORTED_SETS,
         "HyperLogLog": HYPERLOGLOGS, "streams": STREAMS, "locks and feeds": LOCKS}
KEY_LOADS = {kind: [load for sizes, lines in parts for load in family(sizes, lines)] for kind, parts in KINDS.items()}
