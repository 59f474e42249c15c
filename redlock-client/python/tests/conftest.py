"""Three servers for all tests: `HOLDFAST_SERVER_BIN=… pytest`. Without it they are skipped."""

from contextlib import ExitStack

import pytest
from support import server

from redlock_client import Client


@pytest.fixture(scope="session")
def urls():
    with ExitStack() as servers:
        # These count at once, as if they had run for long.
        ports = [servers.enter_context(server("--lock-quarantine", "no")) for _ in range(3)]
        yield [f"redis://127.0.0.1:{port}" for port in ports]


@pytest.fixture
def client(urls):
    return Client(urls, node_timeout=2)
