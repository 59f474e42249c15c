"""Draws a chart of scripts/bench: `draw.py CHART FILE`, with the arguments of that function as JSON on standard input."""

import json
import sys

from matplotlib.figure import Figure

# Greys for the peers and blue for Holdfast. They differ in brightness too.
COLOURS = ("#57606a", "#afb8c1", "#0969da")


def bars(title: str, panels: dict[str, dict[str, float]], sides: list[str]) -> Figure:
    """One panel for each load, with a scale of its own and a bar for each side that it has."""
    lines = (len(panels) + 1) // 2
    figure = Figure(figsize=(10, 0.5 + (0.45 + 0.25 * len(sides)) * lines))
    figure.set_layout_engine("constrained", h_pad=0.1, w_pad=0.1)
    figure.suptitle(title, x=0.01, horizontalalignment="left", fontweight="bold")
    for nth, (name, rates) in enumerate(panels.items(), 1):
        axes = figure.add_subplot(lines, 2, nth)
        shown = [side for side in sides if side in rates]
        drawn = axes.barh(shown, [rates[side] for side in shown], color=[COLOURS[sides.index(side)] for side in shown])
        axes.bar_label(drawn, fmt="{:,.0f}", padding=3)
        axes.set(xticks=[], xlim=(0, max(rates.values()) * 1.2), ylim=(len(sides) - 0.5, -0.5))
        axes.set_title(name, loc="left", fontsize=11)
        axes.tick_params(left=False)
        axes.spines[["top", "right", "bottom", "left"]].set_visible(False)
    return figure


def dots(title: str, kinds: dict[str, dict[str, float]]) -> Figure:
    """A line for each kind, with a dot for each of its ratios on a logarithmic scale. Those beyond the scale are at its ends."""
    ticks = [0.125, 0.25, 0.5, 1, 2, 4]
    figure = Figure(figsize=(10, 1.2 + 0.45 * len(kinds)), layout="constrained")
    figure.suptitle(title, x=0.01, horizontalalignment="left", fontweight="bold")
    axes = figure.add_subplot()
    for line, ratios in enumerate(kinds.values()):
        # Dots with the same ratio must not hide each other.
        heights = [line + (nth % 11 - 5) / 18 for nth in range(len(ratios))]
        axes.scatter([min(max(ratio, ticks[0]), ticks[-1]) for ratio in ratios.values()], heights, s=14, alpha=0.6, linewidths=0,
                     color=[COLOURS[0] if ratio > 1 else COLOURS[-1] for ratio in ratios.values()])
    axes.set_xscale("log")
    axes.set_xticks(ticks, [f"{ticks[0]:g} or less", *(f"{tick:g}" for tick in ticks[1:-1]), f"{ticks[-1]:g} or more"])
    axes.set_yticks(range(len(kinds)), list(kinds))
    axes.minorticks_off()
    axes.invert_yaxis()
    axes.axvline(1, color=COLOURS[0], linewidth=1)
    axes.grid(axis="x", color=COLOURS[1], linewidth=0.5)
    axes.tick_params(left=False)
    axes.spines[["top", "right", "left"]].set_visible(False)
    return figure


if __name__ == "__main__":
    draw = bars if sys.argv[1] == "bars" else dots
    draw(**json.load(sys.stdin)).savefig(sys.argv[2], dpi=110)
