"""Writers on redis-py that give up after a second, as a web request does. They report as reports.js says."""
import itertools
import os
import random
import re
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

TIMEOUT_S = 1
PAUSE_S = 0.6
EVENTS = os.open(os.environ["EVENTS"], os.O_WRONLY | os.O_APPEND)
numbers = itertools.count()


def write(name, host, retries):
    def report(text):
        os.write(EVENTS, f"{time.monotonic_ns()} {name} {text}\n".encode())

    class Connection(redis.SSLConnection):
        def send_command(self, *args: object, **kwargs: object) -> None:
            super().send_command(*args, **kwargs)
            if args[0] == "RPUSH":
                report("sent")

        def _connect(self):
            sock = super()._connect()
            report("open " + re.search(r"(\d+)\.", str(sock.getpeercert()["subject"]))[1])
            return sock

        def disconnect(self, *args, **kwargs):
            was_open = self._sock is not None
            # To give up is this client's habit, and no failure of its connection.
            is_own = isinstance(sys.exc_info()[1], (type(None), TimeoutError, redis.TimeoutError))
            super().disconnect(*args, **kwargs)
            if was_open:
                report("close own" if is_own else "close peer")

    client = redis.Redis(connection_pool=redis.ConnectionPool(
        connection_class=Connection, host=host, password=os.environ["PASSWORD"], socket_timeout=TIMEOUT_S,
        socket_connect_timeout=TIMEOUT_S, retry=Retry(NoBackoff(), retries)))
    while not os.path.exists(os.environ["STOP"]):
        entry = f"i{next(numbers)}"
        report(f"write ledger {entry} plain")
        try:
            report(f"ok {client.rpush('ledger', entry)}")
        except redis.OutOfMemoryError:
            report("error OOM")
        except redis.ResponseError as error:
            report(f"error {error}")
        except (redis.ConnectionError, redis.TimeoutError) as error:
            report(f"unanswered {error}")
            # Handshakes must not use up the processor time of an overloaded machine.
            time.sleep(TIMEOUT_S)
        time.sleep(random.uniform(0, 2 * PAUSE_S))


writers = [("impatient@proxy", os.environ["HOST"], 0), ("insistent@proxy", os.environ["HOST"], 3)]
writers += [(f"impatient@{node}", host, 0) for node, host in enumerate(os.environ["NODES"].split(","), 1)]
with ThreadPoolExecutor(len(writers)) as threads:
    list(threads.map(lambda writer: write(*writer), writers))
