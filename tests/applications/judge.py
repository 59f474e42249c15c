"""A running application, and the verdict on what it has reported. events.py describes the reports."""
import os
import re
import signal
import subprocess
from collections import Counter
from contextlib import suppress

from catalog import QUEUES

# Errors that a library handles itself show only in its log.
LOGGED_ERROR = re.compile(r"\b(UNKNOWN|TRYAGAIN|CLUSTERDOWN|CROSSSLOT|MOVED|ERR|ERROR|CRITICAL)\b|(Error|Exception): ")
NUMBERS = re.compile(r"\b[0-9a-fx-]*\d[0-9a-fTZ-]*\b|\btid=\w+")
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
        return sorted(set(self.reported("acknowledged")) - set(self.reported("done")))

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
        return self.outstanding()

    def faults(self):
        found = self.exits() + self.stalls + self.reported("fault")
        if lost := self.outstanding():
            found.append(f"{len(lost)} acknowledged jobs did not run: {', '.join(lost[:SHOWN_LINES])}")
        progress = self.progress()
        return found + [f"never done: {kind}" for kind in self.recipe.kinds + self.recipe.slow_kinds if not progress[kind]]

    def show(self):
        counts = "done: " + ", ".join(f"{count} {kind}" for kind, count in sorted(self.progress().items()))
        if self.recipe.worker:
            done = self.reported("done")
            counts += f"; {len(self.reported('acknowledged'))} acknowledged, {len(done) - len(set(done))} repeated"
        errors = self.reported("error")
        logged = list(filter(LOGGED_ERROR.search, self.log.read_text(errors="replace").splitlines()))
        print(f"{self.name}: {counts}; {len(errors)} failed calls, {len(logged)} error lines in its log")
        for text, count in Counter(NUMBERS.sub("#", line)[:SHOWN_WIDTH] for line in errors + logged).most_common(SHOWN_LINES):
            print(f"    {count} × {text}")
        for text, count in Counter(self.faults()).items():
            print(f"    FAILED: {text}" + (f" ({count} times)" if count > 1 else ""))
