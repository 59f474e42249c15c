"""Draws the timelines of trials into one picture. Arguments: the file, then a title and a directory for each trial."""

import math
import sys
from collections import Counter
from pathlib import Path

import matplotlib
from matplotlib.axes import Axes
from matplotlib.figure import Figure

from . import judge
from .record import Record, load

BIN_S = 0.5
SERVED, FAULT, TEXT = "#4c78a8", "#e4e4e4", "#333333"
# The marks of broken promises stand above the curve, at these multiples of its usual height.
WRITES_ROW, JOBS_ROW, LOCK_ROW, LABEL_ROW, TOP = 1.25, 1.42, 1.59, 1.8, 2.0


def write_rates(record: Record) -> list[float]:
    counts = Counter(int(write.return_s / BIN_S) for write in judge.acknowledged(record.increments))
    return [counts[number] / BIN_S for number in range(math.floor(record.length_s / BIN_S))]


def draw_timeline(axes: Axes, title: str, record: Record, peak: float) -> None:
    for number, fault in enumerate(record.faults):
        axes.axvspan(fault.begin_s, fault.end_s, color=FAULT, linewidth=0, label=None if number else "fault of the primary")
        axes.text((fault.begin_s + fault.end_s) / 2, LABEL_ROW * peak, fault.kind, ha="center", color=TEXT)
    rates = write_rates(record)
    axes.stairs(rates, [number * BIN_S for number in range(len(rates) + 1)], fill=True, color=SERVED,
                label="acknowledged writes")
    writes, jobs, holders = judge.lost_writes(record), judge.lost_jobs(record, record.all_jobs), judge.double_holders(record)
    for label, times, row, marker, color in (
        ("write lost", [write.return_s for write in writes], WRITES_ROW, "x", "#d62728"),
        ("job lost", [job.return_s for job in jobs], JOBS_ROW, "v", "#e08a00"),
        ("double holder", [hold.return_s for hold in holders], LOCK_ROW, "D", "#7b3294"),
    ):
        axes.plot(times, [row * peak] * len(times), marker, color=color, markersize=6, label=label if times else None)
    axes.set_title(title, loc="left", fontweight="bold")
    axes.set_title(f"writes lost: {len(writes)}    jobs lost: {len(jobs)}    double holders: {len(holders)}    "
                   f"longest pause: {judge.longest_pause_s(record):.1f} s", loc="right", fontsize=10)
    axes.set(xlim=(0, record.length_s), ylim=(0, TOP * peak), ylabel="writes a second")
    axes.set_yticks([tick for tick in axes.get_yticks() if tick <= peak])
    axes.spines[["top", "right"]].set_visible(False)


def draw(records: dict[str, Record], path: Path) -> None:
    # The same records give the same file.
    matplotlib.rcParams["svg.hashsalt"] = "failover"
    figure = Figure(figsize=(10, 0.8 + 2.2 * len(records)), layout="constrained")
    panels = figure.subplots(len(records), sharex=True, squeeze=False)[:, 0]
    peak = max(max(write_rates(record)) for record in records.values())
    for axes, (title, record) in zip(panels, records.items(), strict=True):
        draw_timeline(axes, title, record, peak)
    panels[-1].set_xlabel("seconds")
    # The legend names only what has happened, in any of the panels.
    legend = {label: handle for axes in panels for handle, label in zip(*axes.get_legend_handles_labels(), strict=True)}
    figure.legend(legend.values(), legend.keys(), loc="outside lower center", ncols=len(legend), frameon=False)
    figure.savefig(path, dpi=130, metadata={"Date": None})


if __name__ == "__main__":
    picture, *trials = sys.argv[1:]
    draw({title: load(Path(directory)) for title, directory in zip(trials[::2], trials[1::2], strict=True)}, Path(picture))
