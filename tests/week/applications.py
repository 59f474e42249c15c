"""What an aged cluster must still do: run jobs and locks, and restore from its backup."""

import tempfile
import time
from pathlib import Path

from harness.deployments import Node
from harness.network import Host
from harness.processes import ROOT, Failure, output, wait_until
from harness.proxy import Proxy

RESTORE_TIMEOUT_S = 600


def run_jobs_and_locks(subject):
    addresses = [subject.leader().address]
    if len(subject.nodes) > 1:
        # The proxy sends new clients to the leader.
        addresses = [Proxy(subject.site, subject.nodes).address, subject.deployment.follower().address]
    environment = [*subject.files.credentials.environment(), f"NODE_PATH={ROOT}/.peers/applications/node/node_modules"]
    for address in addresses:
        output([*environment, "node", str(Path(__file__).with_name("jobs_and_locks.js")), *address.split(":")])


def digest_and_flush(node):
    """Returns a digest of the keys alone. DEBUG DIGEST adds that of the token counter, which a restore raises."""
    whole = int(node.ask("DEBUG", "DIGEST"), 16)
    node.ask("FLUSHALL")
    return (whole - int(node.ask("DEBUG", "DIGEST"), 16)) % 2**64


def check_backup(subject):
    leader = subject.leader()
    last_write = time.monotonic()
    wait_until("the backup has the last write", lambda: time.monotonic() - last_write > subject.backup_age_s())
    directory = tempfile.mkdtemp(dir=subject.site.directory)
    output([subject.server, "--restore", subject.store.url, "--dir", directory, *subject.store.directives,
            "--backup-key-file", str(subject.files.directory / "backup.key")], timeout_s=RESTORE_TIMEOUT_S)
    Path(directory, "restored.acl").unlink(missing_ok=True)
    restored = Node(subject.site, Host(), [subject.server, "--enable-debug-command", "yes"], directory=directory)
    if digest_and_flush(restored) != digest_and_flush(leader):
        raise Failure("the restored data differs")
