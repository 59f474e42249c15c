"""Lets the sides of a comparison take turns, so that the drift of the machine's speed meets all alike."""

import random
from collections.abc import Callable, Mapping
from dataclasses import dataclass

from . import machine

ATTEMPTS_MAX = 4
# The median and the quartiles withstand so many turns that no attempt could take in quiet.
DISTURBED_SHARE_MAX = 0.1


@dataclass
class Turns:
    """Takes the turns of one run, and counts them."""

    taken: int = 0
    repeated: int = 0
    disturbed: int = 0

    def take[Figure](self, turn: Callable[[], Figure]) -> Figure:
        """Repeats a turn that the host has disturbed. That depends only on the withheld time, never on the figure."""
        self.taken += 1
        for attempt in range(ATTEMPTS_MAX):
            self.repeated += attempt == 1
            began = machine.ticks()
            figure = turn()
            if not machine.disturbance(began):
                return figure
        self.disturbed += 1
        return figure

    def take_round[Figure](self, turns: Mapping[str, Callable[[], Figure]]) -> dict[str, Figure]:
        """In a fixed order, one side would always inherit what another has left behind."""
        figures = {name: self.take(turns[name]) for name in random.sample(list(turns), len(turns))}
        return {name: figures[name] for name in turns}

    def disturbance(self) -> str:
        """Returns a remark if too many turns have stayed disturbed."""
        if self.disturbed <= DISTURBED_SHARE_MAX * self.taken:
            return ""
        return f"; disturbed: the host took over {machine.STOLEN_MAX:.0%} of the time in {self.disturbed} of {self.taken} turns"
