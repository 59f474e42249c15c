"""The rows of `overload`, and its picture."""

from __future__ import annotations

from functools import partial
from pathlib import Path

from .. import charts, libraries
from ..suite import Results, Row, Suite
from . import info, reconnect, sweep
from .crowd import generator

CHART = "overload.png"

haproxy = partial(libraries.require, "haproxy")


def illustrate(results: Results, directory: Path) -> str:
    charts.draw(directory / CHART, kind="shares", panels=results.series, multiples=sweep.MULTIPLES,
                label="offered load, in multiples of the server's own capacity",
                title="Under overload: the useful rate as a share of its peak")
    return f"![The useful rate from half to ten times the capacity]({CHART})"


SUITE = Suite("overload", "the recommended cluster behind HAProxy with too much work, beside Redis; needs root", [
    Row("CHEAP", "pipelines of SET", partial(sweep.measure, sweep.CHEAP), [haproxy, generator]),
    Row("COSTLY", "SINTERCARD of two large sets", partial(sweep.measure, sweep.COSTLY), [haproxy, generator]),
    Row("INFO_BURST", "thousands of clients send INFO at once", info.measure_burst, [haproxy, generator]),
    Row("INFO_LATENCY", "INFO beside idle and blocked clients", info.measure_latency, [haproxy, generator]),
    Row("RECONNECT", "ioredis clients return after a kill", reconnect.measure, [haproxy, reconnect.program]),
], seconds=2.5, has_peer=True, needs_disk=True, illustrate=illustrate, illustration_needs=[charts.install])
