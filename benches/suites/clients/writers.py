"""Sets keys at random moments, whatever the replies do: `writers.py HOST PORT RATE KEYS [OPTION…]`.

It prints a line once it is at work. When it reads a line, it prints which share of the planned writes is acknowledged, and ends.
"""

import itertools
import random
import select
import ssl
import sys
import time
from contextlib import suppress

from raw import connect, encode

CONNECTIONS = 20
# So many writes share a packet, which leaves the processors to the servers.
BURST = 5
WARM_UP_S = 0.3
OK = b"+OK\r\n"


def main(host: str, port: str, rate: str, keys: str, *options: str) -> None:
    connections = [connect(host, port) for _ in range(CONNECTIONS)]
    # The placeholder is as long as the number that replaces it.
    template = encode(f"SET other:{'#' * 12} {'x' * 100} {' '.join(options)}").replace(b"#" * 12, b"%012d")
    for connection in connections:
        connection.setblocking(False)
    began = due = time.monotonic()
    is_warm = False
    received = sent = 0
    for connection in itertools.cycle(connections):
        due += random.expovariate(int(rate) / BURST)
        if select.select([sys.stdin], [], [], max(0, due - time.monotonic()))[0]:
            break
        with suppress(BlockingIOError, ssl.SSLWantReadError):
            while replies := connection.recv(1 << 16):
                if b"-" in replies:
                    sys.exit(f"a writer got {replies[:200]!r}")
                received += len(replies)
        connection.sendall(b"".join(template % random.randrange(int(keys)) for _ in range(BURST)))
        sent += BURST
        if not is_warm and due > began + WARM_UP_S:
            is_warm = True
            print("ready", flush=True)
    # In a short turn, chance alone moves the rate by a fifth. Nobody has read the replies to each connection's last burst.
    acknowledged_share = received / len(OK) / max(1, sent - CONNECTIONS * BURST)
    sent_share = (due - began) / (time.monotonic() - began)
    print(acknowledged_share * sent_share, flush=True)


if __name__ == "__main__":
    main(*sys.argv[1:])
