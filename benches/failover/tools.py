"""Finds or installs what the demo needs, or says what is missing. Nothing here needs root."""

import os
import shutil
import sys
from pathlib import Path

from harness.processes import Failure, output
from suites import build, charts, libraries, peers

HERE = Path(__file__).parent
# Programs, and the Debian packages that have them.
PROGRAMS = {"node": "nodejs", "npm": "npm", "cc": "gcc", "ip": "iproute2", "unshare": "util-linux", "mount": "mount"}


def add_to_path(*directories: str) -> None:
    os.environ["PATH"] = os.pathsep.join([os.environ.get("PATH", os.defpath), *directories])


def require_programs() -> None:
    if sys.platform != "linux":
        raise Failure("cutting links needs the network namespaces of Linux")
    add_to_path("/usr/sbin", "/sbin")
    if missing := [name for name in PROGRAMS if not shutil.which(name)]:
        packages = " ".join(PROGRAMS[name] for name in missing)
        raise Failure(f"missing: {', '.join(missing)}. On Debian and Ubuntu: apt-get install {packages}")


def isolation() -> list[str]:
    """Returns the words before a command that give it a network and mounts of its own, and end its processes with it."""
    as_root = [] if os.geteuid() == 0 else ["--map-root-user"]
    words = ["unshare", *as_root, "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
    try:
        output([*words, "ip", "link", "set", "lo", "up"])
    except Failure as failure:
        raise Failure(f"cutting links needs namespaces. Run as root, or allow unprivileged user namespaces; a container "
                      f"must be privileged. {failure}") from None
    if not os.access("/dev/net/tun", os.R_OK | os.W_OK):
        raise Failure("delaying links needs access to /dev/net/tun")
    return words


def existing(program: str) -> str:
    # Symbolic links stay: redis-server behaves according to the name that it is started by.
    if found := shutil.which(program):
        return os.path.abspath(found)
    raise Failure(f"there is no program {program}")


def redis(program: str | None) -> str:
    """Returns the path of redis-server, and makes redis-cli available."""
    try:
        server = existing(program) if program else peers.program(peers.REDIS)
    except Failure:
        if program or shutil.which("micromamba"):
            raise
        raise Failure("missing: micromamba, which installs Redis. Or install Redis yourself, and give "
                      "--redis redis-server") from None
    add_to_path(os.path.dirname(server))
    if not shutil.which("redis-cli"):
        raise Failure("missing: redis-cli. On Debian and Ubuntu: apt-get install redis-tools")
    return server


def holdfast(program: str | None) -> str:
    if program:
        return existing(program)
    if not shutil.which("cargo"):
        raise Failure("missing: cargo. Install Rust, or give --server-bin PATH")
    return build.compile_server("quick")


def clients() -> list[str]:
    return libraries.node(str(HERE / "clients.js"))


def plotter() -> list[str]:
    """Returns the command that runs `picture.py`."""
    return [str(charts.install() / "python"), "-B", "-m", "failover.picture"]
