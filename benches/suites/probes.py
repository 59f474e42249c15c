"""Clients that repeat one command while something happens, and the longest wait of each."""

import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from threading import Event

from harness.client import Client, Refusal
from harness.deployments import Node
from harness.processes import TIMEOUT_S

INTERVAL_S = 0.002
# After these errors a client sends its command again, and goes on waiting.
RETRIED = ("TRYAGAIN", "CLUSTERDOWN", "UNKNOWN")


def wait_ms(client: Client, command: str) -> float:
    """Returns the time until the command has succeeded."""
    began = time.monotonic()
    while True:
        try:
            client.call(*command.split())
            return (time.monotonic() - began) * 1000
        except Refusal as refusal:
            if not str(refusal).startswith(RETRIED) or time.monotonic() > began + TIMEOUT_S:
                raise
            time.sleep(INTERVAL_S)


def longest_wait_ms(client: Client, command: str, is_over: Event) -> float:
    longest_ms = 0.0
    while not is_over.wait(INTERVAL_S):
        longest_ms = max(longest_ms, wait_ms(client, command))
    # A pause that has just begun counts too.
    return max(longest_ms, wait_ms(client, command))


@contextmanager
def longest_waits_ms(probes: Sequence[tuple[Node, str]]) -> Iterator[list[float]]:
    """Yields a list that has a figure for each probe once the block has ended."""
    waits_ms: list[float] = []
    is_over = Event()
    with ThreadPoolExecutor(len(probes)) as pool:
        try:
            tasks = [pool.submit(longest_wait_ms, node.connect(), command, is_over) for node, command in probes]
            yield waits_ms
        finally:
            is_over.set()
    waits_ms.extend(task.result() for task in tasks)
