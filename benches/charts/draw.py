"""Draws a chart of scripts/bench: `draw.py FILE`, with the arguments of `bars` as JSON on standard input."""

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


if __name__ == "__main__":
    bars(**json.load(sys.stdin)).savefig(sys.argv[1], dpi=110)
