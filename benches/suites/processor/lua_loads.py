"""Loads for scripts, for each library that they can call, and for functions."""

import json

from .load import Data, Load, family

RELEASE = "if redis.call('GET', KEYS[1]) == ARGV[1] then return redis.call('DEL', KEYS[1]) end return 0"
# A token bucket, as rate limiters have it.
LIMIT = """
local rate, capacity, now = tonumber(ARGV[1]), tonumber(ARGV[2]), tonumber(ARGV[3])
local state = redis.call('HMGET', KEYS[1], 'tokens', 'at')
local tokens = math.min(capacity, (tonumber(state[1]) or capacity) + math.max(0, now - (tonumber(state[2]) or now)) * rate)
local allowed = tokens >= 1
redis.call('HSET', KEYS[1], 'tokens', allowed and tokens - 1 or tokens, 'at', now)
redis.call('EXPIRE', KEYS[1], math.ceil(capacity / rate * 2))
return {allowed and 1 or 0, math.floor(tokens)}"""
# Each gets a job as JSON, and the number of its items.
SCRIPTS = {
    "cjson.decode": "return #cjson.decode(ARGV[1]).items",
    "cjson.encode": "local job = cjson.decode(ARGV[1]) for _ = 1, 10 do cjson.encode(job) end",
    "cmsgpack.pack": "local job = cjson.decode(ARGV[1]) for _ = 1, 10 do cmsgpack.pack(job) end",
    "cmsgpack.unpack": "local job = cmsgpack.pack(cjson.decode(ARGV[1])) for _ = 1, 10 do cmsgpack.unpack(job) end",
    "struct": "for n = 1, ARGV[2] do struct.unpack('>I4d', struct.pack('>I4d', n, n / 3)) end",
    "bit": "local x = 0 for n = 1, ARGV[2] do x = bit.bxor(bit.lshift(x, 1), bit.band(n, 255)) end return bit.tohex(x)",
    "math": "local x = 0 for n = 1, ARGV[2] do x = math.max(x, math.floor(math.sqrt(n) * math.random())) end return x",
    "string": "return #string.format('%s:%d', ARGV[1]:gsub('%d+', '#'):upper(), ARGV[1]:find('items', 1, true))",
    "table": "local t = {} for n = 1, ARGV[2] do table.insert(t, n * 7919 % 1000) end table.sort(t) return #table.concat(t, ',')",
    "coroutine": "local f = coroutine.wrap(function() while true do coroutine.yield(1) end end) for _ = 1, ARGV[2] do f() end",
    "base": "for n = 1, ARGV[2] do for _, x in pairs({tonumber(tostring(n))}) do pcall(type, x) end end",
    "redis.sha1hex": "return redis.sha1hex(ARGV[1])",
    "redis.call": "for n = 1, ARGV[2] do redis.call('HSET', KEYS[1], 'field', n) end",
    "reply": "local t = {} for n = 1, ARGV[2] do t[n] = {n, 'item'} end return t",
}


def with_job(name: str, script: str, items: int) -> Data:
    job = {"name": "send", "attempts": 3, "delay": 1.5, "items": [{"id": n, "to": f"user{n}@example.com"} for n in range(items)]}
    return Data(name, "SHA = SCRIPT LOAD $SCRIPT", values={"SCRIPT": script, "JOB": json.dumps(job), "ITEMS": str(items)})


def library(functions: int) -> Data:
    code = "".join(f"redis.register_function{{function_name = 'f{n}', flags = {{'no-writes'}}, "
                   "callback = function(keys) return redis.call('GET', keys[1]) end}\n" for n in range(functions))
    return Data(f"of {functions}", "FUNCTION LOAD $CODE; SET k value", values={"CODE": f"#!lua name=library\n{code}"})


SHORT = Data("", "SET k:$N other; SHA = SCRIPT LOAD $RELEASE; GET = SCRIPT LOAD $READ", 512,
             {"RELEASE": RELEASE, "READ": "return redis.call('GET', KEYS[1])"})
COUNTING = Data("", "FUNCTION LOAD $CODE", values={"CODE": """#!lua name=library
local calls, last = 0, {}
for n = 1, 500 do redis.register_function('f' .. n, function() return n end) end
redis.register_function('count', function(keys) calls, last.key = calls + 1, keys[1] return 1 end)"""})

LUA_LOADS = [
    *family([SHORT], """
        EVAL $RELEASE 1 k:$N owner
        EVALSHA $SHA 1 k:$N owner
        SET+EVALSHA: SET lock:$N owner NX PX 30000; EVALSHA $SHA 1 lock:$N owner
        EVAL_RO $READ 1 k:$N
        EVALSHA_RO $GET 1 k:$N
        SCRIPT LOAD: SCRIPT LOAD $RELEASE
        SCRIPT EXISTS: SCRIPT EXISTS $SHA"""),
    Load("EVALSHA of a limiter", "EVALSHA $SHA 1 bucket:$N 0.5 100.5 1700000000.25", Data("", "SHA = SCRIPT LOAD $LIMIT", 512, {"LIMIT": LIMIT})),
    Load("FCALL that changes its library", "FCALL count 1 k", COUNTING),
    *(Load(f"Lua {name} {size}", "EVALSHA $SHA 1 k $JOB $ITEMS", with_job(size, script, items))
      for name, script in SCRIPTS.items() for size, items in (("small", 3), ("large", 1000))),
    *family([library(1), library(45), library(500)], """
        FCALL f0 1 k
        FCALL_RO f0 1 k
        FUNCTION LOAD: FUNCTION LOAD REPLACE $CODE
        FUNCTION LIST: FUNCTION LIST"""),
]
