"""Which faults happen when. The seed decides, so both systems get the same."""

import random
from dataclasses import dataclass

KINDS = ("kill", "pause", "cut")
WARM_UP_S = 5
# Sentinel can take 20 s to make a returned primary a replica, and no fault may begin before that.
PERIOD_S = 30
BEGIN_JITTER_S = 2
# Long enough for both systems to fail over.
DURATION_S = (5, 8)


@dataclass(frozen=True)
class Fault:
    """A fault of the primary. Times count from the start of the clients."""

    kind: str
    begin_s: float
    end_s: float


def length_s(rounds: int) -> int:
    return WARM_UP_S + rounds * len(KINDS) * PERIOD_S


def plan(seed: int, rounds: int) -> list[Fault]:
    """Each round has one fault of each kind."""
    draw = random.Random(seed)
    kinds = [kind for _ in range(rounds) for kind in draw.sample(KINDS, len(KINDS))]
    faults = []
    for number, kind in enumerate(kinds):
        begin_s = WARM_UP_S + number * PERIOD_S + draw.uniform(0, BEGIN_JITTER_S)
        faults.append(Fault(kind, begin_s, begin_s + draw.uniform(*DURATION_S)))
    return faults
