"""Runs the examples of docs/using/connect.md on the files of --new-cluster, at the leader and at a follower.

Usage: connect.py SERVER.
"""
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from connect_examples import Program, installed_libraries
from harness import network
from harness.deployments import Site
from harness.processes import unwind_on_signals
from harness.production import ProductionCluster


def main(server: str) -> None:
    unwind_on_signals()
    with tempfile.TemporaryDirectory(prefix="holdfast-connect-") as name, ExitStack() as stack:
        cluster = ProductionCluster(Site(stack, Path(name), network.delayed(stack, Path(name), 1)), server)
        for library in installed_libraries():
            for node in cluster.leader(), cluster.follower():
                node.ask("FLUSHALL")
                with ExitStack() as running:
                    Program(running, library, cluster.site, node.host.address).run("first")
            print(f"{library.__name__}: ok", flush=True)


main(sys.argv[1])
