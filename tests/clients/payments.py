"""200 concurrent payments under the lock libraries, while the cluster's leader is killed.

Usage: payments.py SERVER_BINARY SERVICE…, where a service is FastAPI or Express. scripts/languages runs it.

Two processes of the service get every payment, as from a client that has sent it again. They keep their
ledger in plain files, so only the lock of the account prevents a second payment or a lost update.
"""
import http.client
import os
import subprocess
import sys
import tempfile
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path

from nodes import HERE, Cluster, wait_until

PAYMENTS = 200
ACCOUNTS = 10
# The services' locks last ten minutes, so none ends within the test unless it is released.
TIMEOUT = 60
COMMANDS = {
    "FastAPI": [sys.executable, "-B", f"{HERE}/payments/service.py"],
    "Express": ["node", f"{HERE}/payments/service.js"],
}


def start(service, cluster, ledger, cleanup):
    """Returns the port of a new process."""
    urls = ",".join(f"valkey://127.0.0.1:{node.port}?socket_timeout=10" for node in cluster.nodes)
    settings = {**os.environ, "LOCK_URLS": urls, "LEDGER": str(ledger)}
    process = cleanup.enter_context(subprocess.Popen(COMMANDS[service], env=settings, stdout=subprocess.PIPE))
    cleanup.callback(process.kill)
    return int(process.stdout.readline())


def pay(port, payment):
    connection = http.client.HTTPConnection("127.0.0.1", port, timeout=2 * TIMEOUT)
    style = ("sync", "async")[payment // ACCOUNTS % 2]
    connection.request("POST", f"/{style}/{payment % ACCOUNTS}/{payment}")
    return connection.getresponse().status


def entries(ledger):
    """The payment, the balance after it, and the fencing token of each entry, by account."""
    return [[tuple(map(int, line.split())) for line in file.read_text().splitlines()] for file in ledger.iterdir()]


def check(binary, service, cleanup):
    cluster = Cluster(binary, "--bind", "127.0.0.1")
    cleanup.callback(cluster.stop)
    home = Path(cleanup.enter_context(tempfile.TemporaryDirectory()))
    # The fifth payment of an account waits for this file under its lock, so the kill hits holders and waiters.
    killed = home / "killed"
    ledger = home / "ledger"
    ledger.mkdir()
    for account in range(ACCOUNTS):
        (ledger / str(account)).touch()
    ports = [start(service, cluster, ledger, cleanup) for _ in range(2)]
    leader = cluster.leader()
    with ThreadPoolExecutor(len(ports) * PAYMENTS) as clients:
        requests = [clients.submit(pay, port, payment) for payment in range(PAYMENTS) for port in ports]
        wait_until("payments are under way", lambda: max(map(len, entries(ledger))) == 4)
        leader.kill()
        made_before = sum(map(len, entries(ledger)))
        killed.touch()
        statuses = Counter(request.result() for request in requests)

    assert statuses == {201: PAYMENTS, 200: PAYMENTS}, f"one request of each pair must pay: {statuses}"
    accounts = entries(ledger)
    assert sorted(payment for account in accounts for payment, _, _ in account) == list(range(PAYMENTS))
    for account in accounts:
        assert [balance for _, balance, _ in account] == list(range(1, len(account) + 1)), "an update was lost"
        tokens = [token for _, _, token in account]
        assert tokens == sorted(set(tokens)), "tokens must grow"
    survivor = cluster.leader().client
    wait_until("no lock is left", lambda: survivor.dbsize() == 0, TIMEOUT)
    print(f"{service}: {PAYMENTS} payments were made once each, {made_before} of them before the kill")


for name in sys.argv[2:]:
    with ExitStack() as stack:
        check(sys.argv[1], name, stack)
