"""What follows from all rows together: a line for each kind of command, a picture, and a file with every row."""

import csv
from pathlib import Path
from statistics import geometric_mean

from .. import charts
from ..suite import Results
from ..table import number
from .modes import MEMORY

EACH_ROW = "µs for a command"
TO_PEER, TO_BASELINE = "÷ the cheapest peer", "÷ the baseline"
WRITES = "the rows that write"
MODE = "the mode"


def line(kind: str, by_row: dict[str, float]) -> list[str]:
    highest = max(by_row, key=by_row.__getitem__)
    return [kind, str(len(by_row)), number(geometric_mean(by_row.values())),
            str(sum(each > 1 for each in by_row.values())), f"{number(by_row[highest])}, {highest}"]


def conclude(results: Results) -> None:
    for column in TO_PEER, TO_BASELINE:
        if by_kind := results.remembered.get(column):
            everything = {name: each for by_row in by_kind.values() for name, each in by_row.items()}
            writes = {name: each for name, each in everything.items() if name in results.remembered.get(WRITES, ())}
            sums = {"**all writes**": writes, "**all**": everything}
            results.tables[f"Holdfast {column}", "rows", "geometric mean", "rows above 1", "highest"] = [
                line(kind, by_row) for kind, by_row in {**by_kind, **sums}.items() if by_row]


def illustrate(results: Results, directory: Path) -> str:
    columns = next(columns for columns in results.details if columns[0] == EACH_ROW)
    shown = columns.index(TO_PEER) + 1
    mode = results.remembered.get(MODE, MEMORY)
    name = "commands" if mode == MEMORY else f"commands-{mode}"
    with (directory / f"{name}.csv").open("w", newline="") as file:
        csv.writer(file, lineterminator="\n").writerows(cells[:shown] for cells in (columns, *results.details[columns]))
    charts.draw(directory / f"{name}.png", chart="dots", kinds=results.remembered[TO_PEER],
                title="Processor time of Holdfast ÷ that of the cheaper peer: one dot for each row")
    return f"![The processor time of each row, relative to the cheaper peer]({name}.png)"
