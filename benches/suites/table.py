"""Results as Markdown tables, and the cells in them."""

from collections.abc import Iterable, Mapping, Sequence
from statistics import median, quantiles

from harness.processes import Failure

# The lines of each table, by its columns.
Tables = dict[tuple[str, ...], list[list[str]]]


def number(value: float) -> str:
    size = abs(value)
    decimals = 0 if size >= 100 or size == 0 else 1 if size >= 10 else 2 if size >= 0.1 else 3
    return f"{value:,.{decimals}f}"


def value_of(cell: str) -> float:
    """Returns the figure that a cell shows."""
    return float(cell.removesuffix("/s").replace(",", ""))


def middle(values: Iterable[float], unit: str = "") -> str:
    return number(median(values)) + unit


def divide(figure: float, baseline: float) -> float:
    if not baseline:
        raise Failure("a turn is too short to measure; raise --seconds")
    return figure / baseline


def ratios(ours: Iterable[float], baseline: Iterable[float]) -> list[float]:
    """Returns the ratio of each round."""
    return list(map(divide, ours, baseline, strict=True))


def ratio(ours: Sequence[float], baseline: Sequence[float]) -> str:
    """Returns the median of the rounds' ratios, with their quartiles. The turns of a round meet the same machine."""
    paired = ratios(ours, baseline)
    if len(paired) == 1:
        return number(paired[0])
    lower, median_ratio, upper = map(number, quantiles(paired, method="inclusive"))
    return f"{median_ratio} ({lower}–{upper})"


def grid(columns: Sequence[str], lines: Sequence[Sequence[str]]) -> str:
    """Leaves out the columns in which no line has a value."""
    filled = [[*line, *[""] * (len(columns) - len(line))] for line in lines]
    kept = [nth for nth in range(len(columns)) if any(line[nth] for line in filled)]
    return "\n".join(f"| {' | '.join(cells[nth] for nth in kept)} |"
                     for cells in (columns, ["---"] * len(columns), *filled))


def markdown(tables: Mapping[tuple[str, ...], Sequence[Sequence[str]]]) -> str:
    return "\n\n".join(grid(columns, lines) for columns, lines in tables.items())
