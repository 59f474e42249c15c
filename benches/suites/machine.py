"""What a measurement depends on besides the servers: the processor, a virtual machine's host, and the file system."""

import os
import platform
import re
from contextlib import suppress
from pathlib import Path

from harness.processes import Failure, output

# Above this share of stolen time, ratios tell more about the host than about the servers.
STOLEN_MAX = 0.05
CORES = len(os.sched_getaffinity(0))


def ticks() -> tuple[int, int]:
    """Returns the time that the host has withheld from the processors, and their whole time."""
    times = [int(word) for word in Path("/proc/stat").read_text().split()[1:9]]
    return times[7], sum(times)


def disturbance(before: tuple[int, int]) -> str:
    """Returns a remark if the host has withheld too much since `before`, a result of `ticks`."""
    stolen, passed = (now - then for now, then in zip(ticks(), before, strict=True))
    share = stolen / max(passed, 1)
    # Stolen time is counted in ticks, so even a quiet turn can end with one.
    return f"; disturbed: the host took {share:.0%} of the time" if share > STOLEN_MAX and stolen > 1 else ""


def file_system(directory: str) -> str:
    """Names the file system of `directory`. The cost of a sync depends on it, and on ext4's own journal."""
    with suppress(Failure):
        # The last mount hides earlier ones of the same directory.
        kind, source = output(["findmnt", "-n", "-o", "FSTYPE,SOURCE", "-T", directory]).split()[-2:]
        task = Path("/sys/fs/ext4", Path(source).resolve().name, "journal_task")
        if not task.exists():
            return kind
        return f"{kind} {'without' if task.read_text().strip() == '<none>' else 'with'} a journal"
    return "an unknown file system"


def describe(directory: str) -> str:
    model = re.search(r"model name\s*: (.*)", Path("/proc/cpuinfo").read_text())
    kernel = ".".join(platform.release().split(".")[:2])
    return f"{CORES} cores of {model[1] if model else platform.machine()}, Linux {kernel}, {file_system(directory)}"
