"""Three servers for all tests: `HOLDFAST_SERVER_BIN=… pytest`. Without it they are skipped."""

from contextlib import ExitStack

import pytest
from support import server

from redlock_client import Client


@pytest.fixture(scope="session")
def urls():
    with ExitStack() as servers:
        yield [f"redis://127.0.0.1:{servers.enter_context(server())}" for _ in range(3)]


@pytest.fixture
def client(urls):
    return Client(urls, node_timeout=2)
