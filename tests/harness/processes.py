"""Child processes that end with the benchmark, and waiting for their states."""

import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from types import FrameType
from typing import Any

ROOT = Path(__file__).resolve().parents[2]
# Longer than any step takes on a busy machine, apart from the measured time itself.
TIMEOUT_S = 90
SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


class Failure(Exception):
    """The benchmark has no valid result."""


def unwind_on_signals() -> None:
    """Makes a signal leave every `with` block. Further signals do not interrupt that clean-up."""

    def leave(number: int, _: FrameType | None) -> None:
        for each in SIGNALS:
            signal.signal(each, signal.SIG_IGN)
        sys.exit(128 + number)

    for each in SIGNALS:
        signal.signal(each, leave)


@contextmanager
def started(command: Sequence[str], **options: Any) -> Iterator[subprocess.Popen[str]]:
    """Runs a command in a process group of its own, and kills that group at the end."""
    options.setdefault("stdin", subprocess.DEVNULL)
    try:
        process = subprocess.Popen(command, text=True, start_new_session=True, **options)
    except OSError as error:
        raise Failure(f"cannot start {command[0]}: {error.strerror}") from None
    try:
        yield process
    finally:
        # Once the process has been waited for, its id can belong to another.
        if process.returncode is None:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()
        for pipe in filter(None, (process.stdin, process.stdout, process.stderr)):
            with suppress(BrokenPipeError):
                pipe.close()


def next_line(process: subprocess.Popen[str], what: str, timeout_s: float = TIMEOUT_S) -> str:
    """Returns the line that a client prints when it has done `what`. It must not have printed a further one."""
    assert process.stdout
    if not select.select([process.stdout], [], [], timeout_s)[0]:
        raise Failure(f"the client did not finish '{what}' within {timeout_s:g} s")
    if not (line := process.stdout.readline().strip()):
        raise Failure(f"the client failed at '{what}'; its message is above")
    return line


def processor_s(process: subprocess.Popen[str]) -> float:
    """Returns its own processor time, without the steps of 10 ms that /proc has."""
    # The id that clock_getcpuclockid returns on Linux. Python lacks that function.
    return time.clock_gettime(~process.pid << 3 | 2)


def output(command: Sequence[str], stdin: str = "", timeout_s: float = TIMEOUT_S) -> str:
    """Runs a command that must succeed, and returns what it prints."""
    pipe, shown = subprocess.PIPE, " ".join(command)[:200]
    with started(command, stdin=pipe, stdout=pipe, stderr=pipe) as process:
        try:
            said, errors = process.communicate(stdin, timeout_s)
        except subprocess.TimeoutExpired:
            raise Failure(f"{shown} did not end within {timeout_s:g} s") from None
    if process.returncode:
        raise Failure(f"{shown} failed: {(said + errors).strip()[-1000:]}")
    return said.strip()


def wait_until(what: str, holds: Callable[[], object], timeout_s: float = TIMEOUT_S) -> None:
    """Polls `holds` until it is true. A `Failure` of it counts as not yet."""
    deadline, why = time.monotonic() + timeout_s, ""
    while time.monotonic() < deadline:
        try:
            if holds():
                return
        except Failure as failure:
            why = f" ({failure})"
        time.sleep(0.02)
    raise Failure(f"not within {timeout_s:g} s: {what}{why}")
