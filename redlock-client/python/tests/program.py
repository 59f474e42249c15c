"""Acquires and releases locks as standard input says; see tests/client/languages.rs of the crate."""

import sys

from redlock_client import Client, Lock, LockNotOwnedError, LockUnavailableError

client = Client(sys.argv[1:], node_timeout=0.5)
lock: Lock


def acquire(name: str, ttl_ms: str, wait_ms: str) -> str:
    global lock
    lock = client.lock(name, int(ttl_ms) / 1000)
    try:
        acquired = lock.acquire(blocking=wait_ms != "0", blocking_timeout=int(wait_ms) / 1000)
    except LockUnavailableError:
        return "unavailable"
    return f"token {lock.token}" if acquired else "contended"


def release() -> str:
    try:
        lock.release()
    except LockNotOwnedError:
        return "lost"
    return "released"


print("ready", flush=True)
for line in sys.stdin:
    command, *arguments = line.split()
    if command == "lock":
        answer = acquire(*arguments)
    elif command == "owned":
        answer = "yes" if lock.owned() else "no"
    else:
        answer = release()
    print(answer, flush=True)
