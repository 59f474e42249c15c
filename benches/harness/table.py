"""Results as Markdown tables, and the cells in them."""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from math import inf
from statistics import median

from .processes import Failure

# The lines of each table, by its columns.
Tables = dict[tuple[str, ...], list[list[str]]]


@dataclass(frozen=True)
class Goal:
    least: float = -inf
    most: float = inf

    def __str__(self) -> str:
        return f"≥ {self.least:g}" if self.least > -inf else f"≤ {self.most:g}" if self.most < inf else ""

    def is_met(self, value: float) -> bool:
        # A figure is judged as it is shown.
        return self.least <= round(value, 2) <= self.most


NO_GOAL = Goal()


def number(value: float) -> str:
    return f"{value:,.{0 if abs(value) >= 100 or value == 0 else 1 if abs(value) >= 10 else 2}f}"


def middle(values: Iterable[float], unit: str = "") -> str:
    return number(median(values)) + unit


def ratios(ours: Iterable[float], baseline: Iterable[float]) -> list[float]:
    """Returns the ratio of each round."""
    try:
        return [mine / theirs for mine, theirs in zip(ours, baseline)]
    except ZeroDivisionError:
        raise Failure("a turn is too short to measure; raise --seconds") from None


def spread(values: Sequence[float]) -> str:
    return f"{number(min(values))}–{number(max(values))}" if len(values) > 1 else ""


def grid(columns: Sequence[str], lines: Sequence[Sequence[str]]) -> str:
    """Leaves out the columns in which no line has a value."""
    filled = [[*line, *[""] * (len(columns) - len(line))] for line in lines]
    kept = [nth for nth in range(len(columns)) if any(line[nth] for line in filled)]
    return "\n".join(f"| {' | '.join(cells[nth] for nth in kept)} |"
                     for cells in (columns, ["---"] * len(columns), *filled))


def markdown(tables: Mapping[tuple[str, ...], Sequence[Sequence[str]]]) -> str:
    return "\n\n".join(grid(columns, lines) for columns, lines in tables.items())
