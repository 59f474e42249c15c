"""The systems that Holdfast is compared with: how they are installed, and the clusters of etcd and ZooKeeper."""

import os
import re
import shutil
import socket
import subprocess
import tempfile
from collections.abc import Sequence
from contextlib import ExitStack
from functools import cache, partial
from pathlib import Path

from harness.deployments import Site
from harness.network import NODES, free_port
from harness.processes import Failure, output, processor_s, started, wait_until

from .libraries import install

REDIS = "redis-server=8.8"
VALKEY = "valkey-server=9.1"
JARS = Path("/usr/share/java")


def program(peer: str) -> str:
    """Returns the path of a server: a program, or `NAME=VERSION` of conda-forge, which is installed."""
    name, is_package, version = peer.partition("=")
    if not is_package:
        if found := shutil.which(peer):
            return found
        raise Failure(f"there is no program {peer}")
    place = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache", f"holdfast-{name}-{version}")
    if not (path := place / "bin" / name).exists():
        if not shutil.which("micromamba"):
            raise Failure(f"{peer} is installed by micromamba, which is missing; or give --against PROGRAM")
        install(peer, "micromamba", "create", "-y", "-q", "-p", str(place), "-c", "conda-forge", peer)
    return str(path)


@cache
def release(server: str) -> str:
    """Returns the name and version of a server, such as "Redis 8.8.0"."""
    words = re.match(r"(\S+).*?(\d+\.\d+\.\d+)", output([server, "--version"]))
    return " ".join(words.groups()) if words else Path(server).name


def from_debian(package: str, file: Path | str) -> None:
    """Installs the package unless `file`, a program or a path, exists."""
    if shutil.which(file) or Path(file).exists():
        return
    if os.geteuid() != 0:
        raise Failure(f"{file} is missing (Debian: apt-get install {package})")
    with ExitStack() as stack:
        # Its service must not start, because it would take its default ports.
        if not (policy := Path("/usr/sbin/policy-rc.d")).exists():
            stack.callback(policy.unlink)
            policy.write_text("#!/bin/sh\nexit 101\n")
            policy.chmod(0o755)
        install("Debian's list of packages", "apt-get", "-q", "update")
        install(package, "env", "DEBIAN_FRONTEND=noninteractive", "apt-get", "-q", "install", "-y",
                "--no-install-recommends", package)


class Ensemble:
    """Three processes on loopback that do not speak Redis's protocol."""

    def __init__(self, site: Site) -> None:
        self.site, self.directory = site, Path(tempfile.mkdtemp(dir=site.directory))
        self.addresses = [f"127.0.0.1:{free_port()}" for _ in range(NODES)]
        self.processes: list[subprocess.Popen[str]] = []

    def start(self, command: Sequence[str]) -> None:
        with (self.directory / "log").open("a") as log:
            self.processes.append(self.site.stack.enter_context(started(command, stdout=log, stderr=log)))

    def answers(self, address: str, request: bytes, expected: bytes) -> bool:
        if any(process.poll() is not None for process in self.processes):
            raise RuntimeError(f"a peer has ended:\n{(self.directory / 'log').read_text()[-2000:]}")
        host, port = address.split(":")
        try:
            with socket.create_connection((host, int(port)), timeout=1) as connection:
                connection.sendall(request)
                return expected in connection.makefile("rb").read()
        except OSError:
            return False

    def wait_for_answers(self, request: bytes, expected: bytes) -> None:
        for address in self.addresses:
            wait_until(f"the peer at {address} serves", partial(self.answers, address, request, expected))

    def processor_s(self) -> float:
        return sum(map(processor_s, self.processes))


def install_etcd() -> None:
    from_debian("etcd-server", "etcd")


def etcd(site: Site) -> Ensemble:
    ensemble, members = Ensemble(site), [f"http://127.0.0.1:{free_port()}" for _ in range(NODES)]
    for number, (address, member) in enumerate(zip(ensemble.addresses, members, strict=True)):
        ensemble.start(["etcd", "--name", f"n{number}", "--data-dir", str(ensemble.directory / str(number)),
                        "--listen-client-urls", f"http://{address}", "--advertise-client-urls", f"http://{address}",
                        "--listen-peer-urls", member, "--initial-advertise-peer-urls", member,
                        "--initial-cluster", ",".join(f"n{n}={url}" for n, url in enumerate(members)),
                        "--quota-backend-bytes", str(8 << 30), "--log-level", "error"])
    ensemble.wait_for_answers(b"GET /health HTTP/1.0\r\n\r\n", b'"health":"true"')
    return ensemble


def install_zookeeper() -> None:
    from_debian("zookeeper", JARS / "zookeeper.jar")


def zookeeper(site: Site) -> Ensemble:
    ensemble = Ensemble(site)
    members = "".join(f"server.{number}=127.0.0.1:{free_port()}:{free_port()}\n" for number in range(1, NODES + 1))
    for number, address in enumerate(ensemble.addresses, 1):
        (data := ensemble.directory / str(number)).mkdir()
        (data / "myid").write_text(str(number))
        (data / "zoo.cfg").write_text(
            "tickTime=500\ninitLimit=20\nsyncLimit=10\nadmin.enableServer=false\nmaxClientCnxns=0\n"
            f"dataDir={data}\nclientPort={address.split(':')[1]}\nclientPortAddress=127.0.0.1\n{members}")
        ensemble.start(["java", "-cp", f"{JARS}/*", "-Dzookeeper.root.logger=ERROR,CONSOLE",
                        "org.apache.zookeeper.server.quorum.QuorumPeerMain", str(data / "zoo.cfg")])
    ensemble.wait_for_answers(b"srvr", b"Mode: ")
    return ensemble
