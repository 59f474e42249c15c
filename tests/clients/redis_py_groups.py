"""redis-py works and reports as groups.py describes. Usage: redis_py_groups.py PORT"""
import itertools
import os
import sys
import threading
import time

from redis import Redis, RedisCluster
from redis.exceptions import RedisClusterException, RedisError


def report(line):
    # One write, so that the lines of two threads do not mix.
    os.write(1, f"{line}\n".encode())


def keep_writing(name, kind):
    client = kind(host="127.0.0.1", port=int(sys.argv[1]), decode_responses=True, socket_timeout=15)
    for number in itertools.count():
        key = f"{name}:{number}"
        try:
            client.set(key, key)
            report(f"{key} written")
            report(f"{key} read {client.get(key)}")
        except (RedisError, RedisClusterException) as error:
            report(f"{key} error {error!r}")
        time.sleep(0.02)


for arguments in ("redis-py", Redis), ("redis-py-cluster", RedisCluster):
    threading.Thread(target=keep_writing, args=arguments, daemon=True).start()
sys.stdin.read()
