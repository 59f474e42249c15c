"""The rows of `overload`."""

from functools import partial

from .. import libraries
from ..suite import Row, Suite
from . import info, reconnect, sweep
from .crowd import generator


haproxy = partial(libraries.require, "haproxy")


SUITE = Suite("overload", "the recommended cluster behind HAProxy with too much work, beside Redis; needs root", [
    Row("CHEAP", "pipelines of SET", partial(sweep.measure, sweep.CHEAP), [haproxy, generator]),
    Row("COSTLY", "SINTERCARD of two large sets", partial(sweep.measure, sweep.COSTLY), [haproxy, generator]),
    Row("INFO_BURST", "thousands of clients send INFO at once", info.measure_burst, [haproxy, generator]),
    Row("INFO_LATENCY", "INFO beside idle and blocked clients", info.measure_latency, [haproxy, generator]),
    Row("RECONNECT", "ioredis clients return after a kill", reconnect.measure, [haproxy, reconnect.program]),
], seconds=2.5, has_peer=True, needs_disk=True)
