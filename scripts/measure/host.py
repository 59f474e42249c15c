"""Notices that the host of a virtual machine disturbs a measurement."""
from pathlib import Path

# Above this share of stolen time, ratios tell more about the host than about the servers.
STOLEN_MAX = 0.05


def ticks():
    """Returns the time that the host has withheld from the processors, and their whole time."""
    times = [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]
    return times[7], sum(times)


def warning(before):
    """Returns a remark if the host has withheld too much since `before`, a result of `ticks`."""
    stolen, passed = (now - then for now, then in zip(ticks(), before))
    share = stolen / max(passed, 1)
    return f"  disturbed: the host took {share:.0%} of the time" if share > STOLEN_MAX else ""
