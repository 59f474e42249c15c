"""Draws a chart of scripts/bench: `draw.py FILE`, with its `kind` and its arguments as JSON on standard input."""

from __future__ import annotations

import json
import sys
from collections.abc import Callable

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


def shares(title: str, panels: dict[str, dict[str, list[float]]], multiples: list[float], label: str) -> Figure:
    """One panel for each load, with a share between 0 and 1 at each multiple and a line for each side."""
    figure = Figure(figsize=(10, 3.4), layout="constrained")
    figure.suptitle(title, x=0.01, horizontalalignment="left", fontweight="bold")
    for nth, (name, sides) in enumerate(panels.items(), 1):
        axes = figure.add_subplot(1, len(panels), nth)
        for colour, (side, values) in zip(COLOURS[1:], sides.items(), strict=False):
            axes.plot(multiples, values, color=colour, label=side, marker="o")
        axes.set(xscale="log", xlabel=label, ylim=(0, 1.05))
        axes.set_xticks(multiples, [f"{multiple:g} ×" for multiple in multiples])
        axes.minorticks_off()
        axes.set_title(name, loc="left", fontsize=11)
        axes.legend(loc="lower right", frameon=False)
        axes.spines[["top", "right"]].set_visible(False)
    return figure


KINDS: dict[str, Callable[..., Figure]] = {"bars": bars, "shares": shares}

if __name__ == "__main__":
    arguments = json.load(sys.stdin)
    KINDS[arguments.pop("kind", "bars")](**arguments).savefig(sys.argv[1], dpi=110)
