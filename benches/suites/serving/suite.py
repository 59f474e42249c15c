"""Compares the processor time of each kind of work with that of the cheapest peer, and of another build."""

from functools import partial

from harness.client import Refusal
from harness.processes import Failure

from ..processor.modes import LEADER
from ..processor.suite import compare, leave_out, programs
from ..processor.summary import conclude
from ..suite import Bench, Row, Suite
from . import connections, messages, upkeep, waiters
from .work import Side, Work

KINDS = {"connections": connections.WORKS, "waiters": waiters.WORKS, "messages": messages.WORKS, "upkeep": upkeep.WORKS}


def measure(kind: str, work: Work, bench: Bench) -> None:
    if bench.options.mode == LEADER:
        raise Failure("this suite measures single servers")
    commands, turns = programs(bench), {}
    for name, command in commands.items():
        try:
            turns[name] = partial(work.begin(Side(bench, command)), bench.options.seconds)
        except Refusal as refusal:
            leave_out(bench, name, refusal)
    # The first turn fills buffers and caches.
    for turn in turns.values():
        turn()
    compare(bench, kind, "µs for an operation", list(commands), bench.rounds(turns))


SUITE = Suite("serving", "the processor time of connections, TLS, waiters, messages and upkeep, beside Redis and Valkey",
              [Row(work.name, kind, partial(measure, kind, work), aliases=[kind]) for kind, works in KINDS.items() for work in works],
              rounds=9, seconds=0.05, has_peers=True, conclude=conclude)
