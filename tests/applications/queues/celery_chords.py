"""Tasks of Celery, with the server as broker and result backend. As a program it starts chords of them."""
from celery import Celery, chord

from events import URL, produce, report

PARTS = 2
app = Celery("celery_chords", broker=URL, backend=URL)


def parts_of(number):
    return [f"{number}.{nth}" for nth in range(PARTS)]


@app.task
def part(name):
    report("done", "part", name)
    return name


@app.task
def join(results, number):
    if results != parts_of(number):
        report("fault", f"chord {number} got {results}")
    report("done", "chord", number)


def submit(number):
    chord([part.s(name) for name in parts_of(number)])(join.s(number))
    report("acknowledged", "chord", number)
    for name in parts_of(number):
        report("acknowledged", "part", name)


if __name__ == "__main__":
    produce(submit)
