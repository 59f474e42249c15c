"""What an aged cluster must still do: run jobs and locks, and restore from its backup."""

import tempfile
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


def check_backup(subject):
    leader = subject.leader()
    digest = leader.ask("DEBUG", "DIGEST")

    def restores():
        directory = tempfile.mkdtemp(dir=subject.site.directory)
        output([subject.server, "--restore", subject.store.url, "--dir", directory,
                "--backup-key-file", str(subject.files.directory / "backup.key")], timeout_s=RESTORE_TIMEOUT_S)
        Path(directory, "restored.acl").unlink(missing_ok=True)
        node = Node(subject.site, Host(), [subject.server, "--enable-debug-command", "yes"], directory=directory)
        found = node.ask("DEBUG", "DIGEST")
        node.kill()
        if found != digest:
            raise Failure("the data differs")
        return True

    # The last writes reach the store within `backup-lag`.
    wait_until("the backup restores", restores)
