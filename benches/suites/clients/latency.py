"""Repeats one operation at random moments, and prints each latency in ms: `latency.py HOST PORT OPERATION SECONDS`."""

import random
import sys
import time

from raw import connect, encode, exchange

KEYS = [f"own:{number}" for number in range(1000)]
# Without a pause, an operation that has waited for a commit would begin the next one in step with the commits.
MEAN_PAUSE_S = 0.001
OK = b"+OK\r\n"
VALUE = b"$1\r\nv\r\n"


def round_trips(operation: str) -> list[tuple[str, bytes]]:
    """Returns the commands of each round trip, separated by `;`, with their replies."""
    first = random.randrange(len(KEYS) - 100)
    keys = KEYS[first:first + 100]
    writes = [f"SET {key} v" for key in keys[:10]]
    return {
        "ping": [("PING", b"+PONG\r\n")],
        "get": [(f"GET {keys[0]}", VALUE)],
        "mget": [(f"MGET {' '.join(keys)}", b"*100\r\n" + VALUE * 100)],
        "multi": [(f"MULTI; GET {keys[0]}; GET {keys[1]}; EXEC", OK + b"+QUEUED\r\n" * 2 + b"*2\r\n" + VALUE * 2)],
        "lock": [(f"SET {keys[0]} owner NX PX 30000", b"$-1\r\n")],
        "watch": [(f"WATCH absent:{keys[0]}; UNWATCH", OK * 2)],
        "behind": [(f"{writes[0]}; GET {keys[1]}", OK + VALUE)],
        "writes": [(write, OK) for write in writes],
        "pipeline": [(";".join(writes), OK * len(writes))],
    }[operation]


def main(host: str, port: str, operation: str, seconds: str) -> None:
    connection = connect(host, port)
    exchange(connection, encode(f"MSET {' v '.join(KEYS)} v"), OK)
    end = time.monotonic() + float(seconds)
    while time.monotonic() < end:
        prepared = [(b"".join(map(encode, lines.split(";"))), reply) for lines, reply in round_trips(operation)]
        time.sleep(random.expovariate(1 / MEAN_PAUSE_S))
        began = time.perf_counter()
        for request, reply in prepared:
            exchange(connection, request, reply)
        print((time.perf_counter() - began) * 1000)


if __name__ == "__main__":
    main(*sys.argv[1:])
