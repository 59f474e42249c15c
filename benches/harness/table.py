"""The results as a Markdown table."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from statistics import median

COLUMNS = ("", "through", "Redis", "µs", "Holdfast", "µs", "ratio", "spread", "processor ratio",
           "bytes to disk, Redis", "bytes to disk, Holdfast")


@dataclass(frozen=True)
class Sample:
    """One turn. Processor time and bytes are per operation, over all nodes."""

    rate: float
    processor_us: float
    disk_bytes: float
    elections: int

    def __str__(self) -> str:
        remark = f" (elections: {self.elections})" if self.elections else ""
        return f"{self.rate:,.0f}/s {self.processor_us:,.1f} µs {self.disk_bytes:,.0f} B{remark}"


@dataclass(frozen=True)
class Comparison:
    """The samples of the peer and of Holdfast, by round."""

    row: str
    title: str
    through: str
    peer: Sequence[Sample]
    ours: Sequence[Sample]

    def cells(self) -> list[str]:
        rounds, sides = list(zip(self.ours, self.peer)), (self.peer, self.ours)
        ratios = [ours.rate / peer.rate for ours, peer in rounds]
        # A very short turn can take less than one tick.
        costs = [ours.processor_us / peer.processor_us for ours, peer in rounds if peer.processor_us]
        elections = sum(sample.elections for sample in self.ours)
        cells = [self.title, self.through + (f" (elections: {elections})" if elections else "")]
        for side in sides:
            cells += [f"{median(s.rate for s in side):,.0f}/s", f"{median(s.processor_us for s in side):,.1f}"]
        cells += [f"{median(ratios):.2f}", f"{min(ratios):.2f}–{max(ratios):.2f}", f"{median(costs):.2f}" if costs else ""]
        return cells + [f"{median(s.disk_bytes for s in side):,.0f}" for side in sides]


def grid(columns: Sequence[str], rows: Iterable[Sequence[str]]) -> str:
    return "\n".join(f"| {' | '.join(cells)} |" for cells in (columns, ["---"] * len(columns), *rows))


def markdown(comparisons: Iterable[Comparison]) -> str:
    return grid(COLUMNS, (comparison.cells() for comparison in comparisons))
