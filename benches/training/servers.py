"""Starts, restarts and stops the servers of the training, all on loopback."""

import secrets
import subprocess
from collections.abc import Sequence
from dataclasses import replace

from harness.deployments import Cluster, Credentials, Deployment, Node, Site, one_server
from harness.network import Host
from harness.processes import TIMEOUT_S, Failure, output, wait_until

from . import loads


def recommended_cluster(site: Site, server: str) -> Cluster:
    """It has the settings of `--new-cluster`, whose files would need three addresses and so a network namespace."""
    authority, certificate, key, authority_key, backup_key = (
        site.directory / name for name in ("ca.pem", "server.pem", "server.key", "ca.key", "backup.key"))
    request = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:prime256v1", "-nodes", "-days", "2"]
    output([*request, "-subj", "/CN=authority", "-addext", "keyUsage=keyCertSign", "-keyout", str(authority_key), "-out", str(authority)])
    output([*request, "-subj", "/CN=server", "-CA", str(authority), "-CAkey", str(authority_key),
            "-addext", "basicConstraints=CA:FALSE", "-addext", f"subjectAltName=IP:{Host.address}",
            "-keyout", str(key), "-out", str(certificate)])
    backup_key.write_text(secrets.token_hex(32))
    (store := site.directory / "store").mkdir()
    credentials = Credentials(authority, secrets.token_hex(16))
    return Cluster(replace(site, credentials=credentials), [
        server, "--maxmemory", "1gb", "--activedefrag", "yes", "--requirepass", credentials.password,
        "--raft-tls", "yes", "--tls-auth-clients", "no", "--tls-ca-cert-file", str(authority),
        "--tls-cert-file", str(certificate), "--tls-key-file", str(key),
        "--backup-url", f"file://{store}", "--backup-key-file", str(backup_key)])


def plain_cluster(site: Site, server: str) -> Cluster:
    return Cluster(site, [server])


def single(site: Site, server: str, *directives: str) -> Deployment:
    return one_server(site, [server, *directives])


def stop(nodes: Sequence[Node]) -> None:
    for node in nodes:
        node.process.terminate()
    for node in nodes:
        try:
            status = node.process.wait(TIMEOUT_S)
        except subprocess.TimeoutExpired:
            status = None
        if status != 0:
            raise Failure(f"the server on port {node.port} has not ended in order:\n{node.log.read_text()[-2000:]}")


def snapshot_and_restart(deployment: Deployment, node: Node) -> None:
    """The node loads a snapshot, and replays the writes after it."""
    wait_until("a snapshot begins", lambda: node.ask("BGREWRITEAOF"))
    deployment.rest()
    loads.writes_and_reads(deployment.leader())
    stop([node])
    node.start()
    wait_until("the node has its data", lambda: node.ask("DBSIZE") and node.info("raft").get("raft_caught_up") != "no")
