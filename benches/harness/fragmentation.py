"""Resident memory at maxmemory while values grow, and a tenth of each size stays."""

from __future__ import annotations

import shlex
import sys
import tempfile
import time
from argparse import Namespace
from contextlib import ExitStack
from pathlib import Path

from .deployments import Cluster, Node, Site, one_server
from .network import Network
from .processes import Failure, unwind_on_signals
from .stalls import connect

SETTINGS = ["--maxmemory", "200mb", "--maxmemory-policy", "volatile-lru", "--activedefrag", "yes",
            "--active-defrag-cycle-max", "90"]
SIZES = (500, 1000, 2000, 4000, 8000)
BYTES_PER_SIZE = 160_000_000
PIPELINE = 100
REST_S = 10


def request(size: int, number: int) -> bytes:
    args = [b"SET", b"%04d%08d" % (size, number), b"v" * size, *([b"EX", b"9000"] if number % 10 else [])]
    return b"*%d\r\n" % len(args) + b"".join(b"$%d\r\n%s\r\n" % (len(arg), arg) for arg in args)


def write(node: Node) -> None:
    with connect(node) as connection, connection.makefile("rb") as replies:
        for size in SIZES:
            for first in range(0, BYTES_PER_SIZE // size, PIPELINE):
                connection.sendall(b"".join(request(size, first + nth) for nth in range(PIPELINE)))
                for _ in range(PIPELINE):
                    if (reply := replies.readline()) != b"+OK\r\n":
                        raise Failure(f"SET: {reply!r}")


def mebibytes(node: Node, field: str) -> int:
    words = Path(f"/proc/{node.process.pid}/status").read_text().split()
    return int(words[words.index(f"{field}:") + 1]) >> 10


def run(args: Namespace) -> None:
    unwind_on_signals()
    print(f"| resident MiB | peak | after {REST_S} s |\n| --- | --- | --- |")
    try:
        for name, deploy in ("one server", one_server), ("the largest of three nodes", Cluster):
            with ExitStack() as stack:
                directory = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="holdfast-", dir=args.data)))
                servers = deploy(Site(stack, directory, Network()), [args.ours, *SETTINGS, *shlex.split(args.ours_args)])
                write(servers.leader())
                time.sleep(REST_S)
                peak, now = (max(mebibytes(node, field) for node in servers.nodes) for field in ("VmHWM", "VmRSS"))
                print(f"| {name} | {peak} | {now} |", flush=True)
    except Failure as failure:
        sys.exit(f"bench: {failure}")
