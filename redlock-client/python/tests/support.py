"""Servers and programs for the tests."""

import os
import socket
import subprocess
import sys
import tempfile
import textwrap
import time
from contextlib import contextmanager

import pytest

BINARY = os.environ.get("HOLDFAST_SERVER_BIN")


def eventually(condition, seconds=5):
    """By default waits for less than the default TTL, so a lock that has gone was released."""
    end = time.monotonic() + seconds
    while not condition():
        assert time.monotonic() < end
        time.sleep(0.01)


def free_port():
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        return free.getsockname()[1]


def listens(port):
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def running(command, port):
    """Runs a server in a directory of its own."""
    with tempfile.TemporaryDirectory() as home:
        process = subprocess.Popen(command, cwd=home, stdout=subprocess.DEVNULL)
        try:
            eventually(lambda: listens(port), 30)
            yield port
        finally:
            process.kill()
            process.wait()


def server(*options):
    """Runs Holdfast. Gives its port."""
    if not BINARY:
        pytest.skip("HOLDFAST_SERVER_BIN is not set")
    port = free_port()
    return running([BINARY, "--port", str(port), "--save", "", *options], port)


def program(source, urls):
    """The command that runs `source`, which finds the servers in `urls`."""
    return [sys.executable, "-c", f"urls = {urls!r}\n{textwrap.dedent(source)}"]


def run(source, urls):
    """Runs a whole program, which must succeed. Returns what it prints."""
    done = subprocess.run(program(source, urls), capture_output=True, text=True, timeout=60)
    assert done.returncode == 0, done.stderr
    return done.stdout
