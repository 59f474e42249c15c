"""A running application, and the verdict on what it has reported. events.py describes the reports."""
import os
import re
import signal
import subprocess
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from catalog import QUEUES

# Errors that a library handles itself show only in its log.
LOGGED_ERROR = re.compile(r"\b(UNKNOWN|TRYAGAIN|CLUSTERDOWN|CROSSSLOT|MOVED|ERR|ERROR|CRITICAL)\b|(Error|Exception): ")
NUMBERS = re.compile(r"\b[0-9a-fx-]*\d[0-9a-fTZ-]*\b|\btid=\w+")
# A worker that has reported nothing for this long has no backlog.
QUIET_S = 20
SHOWN_LINES, SHOWN_WIDTH = 8, 300


def kill_with_children(process):
    with suppress(ProcessLookupError):
        os.killpg(process.pid, signal.SIGKILL)
    process.wait()


class Application:
    def __init__(self, name, recipe, directory, environment, cleanup):
        self.name, self.recipe = name, recipe
        self.events, self.log, self.stop_file = (directory / f"{name}.{kind}" for kind in ("events", "log", "stop"))
        self.events.touch()
        self.stalls, self.processes = [], {}
        # For each power loss, the jobs of which one may have been on its way to the worker.
        self.at_risk: list[set[str]] = []
        variables = {**os.environ, **environment, "EVENTS": self.events, "STOP": self.stop_file}
        with self.log.open("a") as log:
            for role, command in (("worker", recipe.worker), ("driver", recipe.driver)):
                if command:
                    self.processes[role] = subprocess.Popen(
                        command, cwd=QUEUES, env=variables, stdin=subprocess.DEVNULL, stdout=log, stderr=log,
                        start_new_session=True)
                    cleanup.callback(kill_with_children, self.processes[role])

    def reported(self, event):
        return re.findall(rf"^{event} (.*)\n", self.events.read_text(errors="replace"), re.MULTILINE)

    def progress(self):
        return Counter(work.split()[0] for work in self.reported("done"))

    def outstanding(self):
        return sorted(set(self.reported("acknowledged")) - {*self.reported("done"), *self.reported("dropped")})

    def missing(self) -> list[str]:
        """Returns the outstanding jobs that no power loss explains."""
        left = set(self.outstanding())
        for jobs in self.at_risk:
            left -= set(sorted(left & jobs)[:1])
        return sorted(left)

    @contextmanager
    def losing_power(self) -> Iterator[None]:
        # Jobs run in order, so one that a later one has overtaken was lost before.
        done = set(self.reported("done"))
        first = max((nth for nth, job in enumerate(self.reported("acknowledged")) if job in done), default=0)
        yield
        if self.recipe.loses_job_in_flight:
            self.at_risk.append(set(self.reported("acknowledged")[first:]))

    def exits(self):
        expected = ("driver", 0) if self.stop_file.exists() else None
        return [f"its {role} exited with {process.returncode}" for role, process in self.processes.items()
                if process.poll() is not None and (role, process.returncode) != expected]

    def is_working(self):
        return not self.stalls and not self.exits()

    def stop(self):
        if self.processes["driver"].poll() == 0:
            self.stalls.append("its driver ended before it was told to")
        self.stop_file.touch()

    def unfinished(self):
        if self.processes["driver"].poll() is None:
            return ["its driver"]
        is_quiet = time.time() - self.events.stat().st_mtime > QUIET_S
        return self.missing() if is_quiet else self.outstanding()

    def faults(self):
        found = self.exits() + self.stalls + self.reported("fault")
        if lost := self.missing():
            found.append(f"{len(lost)} acknowledged jobs did not run: {', '.join(lost[:SHOWN_LINES])}")
        progress = self.progress()
        return found + [f"never done: {kind}" for kind in self.recipe.kinds + self.recipe.slow_kinds if not progress[kind]]

    def show(self):
        counts = "done: " + ", ".join(f"{count} {kind}" for kind, count in sorted(self.progress().items()))
        if self.recipe.worker:
            done = self.reported("done")
            counts += f"; {len(self.reported('acknowledged'))} acknowledged, {len(done) - len(set(done))} repeated"
            counts += f", {len(self.outstanding()) - len(self.missing())} lost with their node"
            counts += f", {len(set(self.reported('dropped')) - set(done))} dropped by the library"
        errors = self.reported("error")
        logged = list(filter(LOGGED_ERROR.search, self.log.read_text(errors="replace").splitlines()))
        print(f"{self.name}: {counts}; {len(errors)} failed calls, {len(logged)} error lines in its log")
        for text, count in Counter(NUMBERS.sub("#", line)[:SHOWN_WIDTH] for line in errors + logged).most_common(SHOWN_LINES):
            print(f"    {count} × {text}")
        for text, count in Counter(self.faults()).items():
            print(f"    FAILED: {text}" + (f" ({count} times)" if count > 1 else ""))
