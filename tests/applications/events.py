"""How an application reports to the judge: by lines in a file, so that no evidence depends on the server.

Each process gets HOST, PORT, REDIS_URL, EVENTS and STOP in its environment, and appends to the file EVENTS:

    acknowledged KIND ID    the library has accepted this job
    done KIND ID            the job has run, or a contender has held its lock and released it
    dropped KIND ID         the server has delivered the job, and the library has given it up
    error TEXT              a call has failed, which is allowed
    fault TEXT              a guarantee is broken

Once the file STOP exists, an application's driver finishes what it has begun and exits with 0.
"""
import itertools
import os
import time

PORT = int(os.environ["PORT"])
URL = os.environ["REDIS_URL"]
INTERVAL_S = 0.5


def report(*words):
    with open(os.environ["EVENTS"], "a") as events:
        events.write(" ".join(map(str, words)).replace("\n", " ") + "\n")


def produce(submit, interval_s=INTERVAL_S):
    """Calls `submit` with one number after the other. A number that fails is not tried again."""
    for number in itertools.takewhile(lambda _: not os.path.exists(os.environ["STOP"]), itertools.count()):
        try:
            submit(number)
        except Exception as error:
            report("error", repr(error))
        time.sleep(interval_s)
