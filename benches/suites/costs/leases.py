"""Many leases with a key each, and their renewal at a steady rate."""

import itertools
import threading
import time
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager

from harness.deployments import Node
from harness.processes import Failure

PERIOD_S = 10
CONNECTIONS = 50
# Each connection sends the renewals of this much time as one pipeline, which keeps the client cheap.
STEP_S = 0.1
# Nothing renews the leases while another cluster has its turn.
TTL_MS = 3_600_000
GRANT_PIPELINE = 100
GRANT_TIMEOUT_S = 180


class Holder:
    """A connection and its share of the leases."""

    def __init__(self, node: Node, count: int) -> None:
        self.client = node.connect()
        self.count, self.renewed = count, 0
        ids: list[int | str] = []
        deadline = time.monotonic() + GRANT_TIMEOUT_S
        while len(ids) < count:
            if time.monotonic() > deadline:
                raise Failure(f"only {len(ids) / count:.0%} of the leases were granted within {GRANT_TIMEOUT_S} s")
            granted = self.ask([("LEASE.GRANT", TTL_MS)] * min(GRANT_PIPELINE, count - len(ids)))
            self.ask([("SET", f"leased:{id}", "1", "LEASE", id) for id in granted])
            ids += granted
        self.ids = itertools.cycle(ids)

    def ask(self, commands: Sequence[Sequence[object]]) -> list[int | str]:
        replies = self.client.pipeline(commands)
        if failed := [reply for reply in replies if not (reply == "OK" or isinstance(reply, int) and reply > 0)]:
            raise Failure(f"{commands[0][0]} answered '{failed[0]}'")
        return replies

    def renew(self, phase: float, is_over: threading.Event) -> None:
        """Renews its leases in turn. `phase`, from 0 to 1, spreads the connections over an interval."""
        size = max(1, round(self.count * STEP_S / PERIOD_S))
        interval_s = size * PERIOD_S / self.count
        due = time.monotonic() + phase * interval_s
        while not is_over.wait(max(0, due - time.monotonic())):
            self.renewed += len(self.ask([("LEASE.RENEW", next(self.ids)) for _ in range(size)]))
            due += interval_s


class Leases:
    def __init__(self, node: Node, count: int) -> None:
        shares = [len(range(nth, count, CONNECTIONS)) for nth in range(min(count, CONNECTIONS))]
        with ThreadPoolExecutor(CONNECTIONS) as pool:
            self.holders = list(pool.map(lambda share: Holder(node, share), shares))
        # The acknowledged renewals per second of each `renewing`.
        self.rates: list[float] = []

    def renewed(self) -> int:
        return sum(holder.renewed for holder in self.holders)

    @contextmanager
    def renewing(self) -> Iterator[None]:
        is_over, before, began = threading.Event(), self.renewed(), time.monotonic()
        with ThreadPoolExecutor(CONNECTIONS) as pool:
            try:
                tasks = [pool.submit(holder.renew, nth / len(self.holders), is_over)
                         for nth, holder in enumerate(self.holders)]
                yield
                self.rates.append((self.renewed() - before) / (time.monotonic() - began))
            finally:
                is_over.set()
        for task in tasks:
            task.result()
