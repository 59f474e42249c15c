"""An actor of Dramatiq. As a program it sends messages to that."""
import dramatiq
from dramatiq.brokers.redis import RedisBroker

from events import URL, produce, report

dramatiq.set_broker(RedisBroker(url=URL))


@dramatiq.actor
def note(number):
    report("done", "job", number)


def submit(number):
    note.send(number)
    report("acknowledged", "job", number)


if __name__ == "__main__":
    produce(submit)
