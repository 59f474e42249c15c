"""What a measurement depends on besides the servers: a virtual machine's host, and the file system."""
import subprocess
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


def file_system(directory):
    """Names the file system of `directory`. The cost of a sync depends on it, and on ext4's own journal."""
    found = subprocess.run(["findmnt", "-n", "-o", "FSTYPE,SOURCE", "-T", directory],
                           capture_output=True, text=True).stdout.split()
    if len(found) < 2:
        return "an unknown file system"
    # The last mount hides earlier ones of the same directory.
    kind, source = found[-2:]
    task = Path("/sys/fs/ext4", Path(source).resolve().name, "journal_task")
    if task.exists():
        kind += " without a journal" if task.read_text().strip() == "<none>" else " with a journal"
    return f"{kind} ({source})"
