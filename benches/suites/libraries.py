"""Installs and builds what clients need. Libraries have the versions and the places that scripts/clients uses.

`node` and `python` return the command that runs a program of `clients/`.
"""

import filecmp
import os
import shutil
import sys
from functools import cache
from pathlib import Path

from harness.processes import ROOT, Failure, output

PEERS = ROOT / ".peers"
LISTS = ROOT / "tests/clients"
PROGRAMS = Path(__file__).parent / "clients"
TARGET = ROOT / os.environ.get("CARGO_TARGET_DIR", "target")
# Enough for a release build of the server on two cores.
INSTALL_TIMEOUT_S = 1800


def require(program: str) -> None:
    if not shutil.which(program):
        raise Failure(f"{program} is missing: install it, or choose other rows with --only")


def install(what: str, *command: str) -> None:
    require(command[0])
    print(f"installing {what}", flush=True)
    output(command, timeout_s=INSTALL_TIMEOUT_S)


def is_copy(copy: Path, original: Path) -> bool:
    return copy.exists() and filecmp.cmp(copy, original, shallow=False)


@cache
def cargo(*arguments: str, manifest: str = "Cargo.toml", target: Path = TARGET, profile: str = "release") -> Path:
    """Builds in that profile, and returns the directory with the programs."""
    install(f"the {profile} build of {manifest} {' '.join(arguments)}".strip(), "cargo", "build", "-q", "--profile", profile,
            "--manifest-path", str(ROOT / manifest), "--target-dir", str(target), *arguments)
    return target / profile


def environment(name: str, *packages: str) -> Path:
    """Returns the directory with the programs of a virtual environment that has these packages."""
    place, wanted = PEERS / name, "\n".join(packages)
    installed = place / "installed"
    if not (installed.exists() and installed.read_text() == wanted):
        install("a virtual environment", sys.executable, "-m", "venv", "--clear", str(place))
        install(name, str(place / "bin/pip"), "-q", "install", *packages)
        installed.write_text(wanted)
    return place / "bin"


def node(program: str, *arguments: str) -> list[str]:
    require("node")
    place, listed = PEERS / "node", LISTS / "package.json"
    if not (is_copy(place / listed.name, listed) and (place / "node_modules/bullmq").exists()):
        place.mkdir(parents=True, exist_ok=True)
        shutil.copy(listed, place)
        install("BullMQ", "npm", "install", "--no-audit", "--no-fund", "--prefix", str(place))
    return ["env", f"NODE_PATH={place / 'node_modules'}", "node", str(PROGRAMS / program), *arguments]


def python(program: str) -> list[str]:
    place = PEERS / "venv"
    if not (place / "bin/pip").exists():
        install("a virtual environment", sys.executable, "-m", "venv", str(place))
    if not all(any(place.glob(f"lib/*/site-packages/{name}")) for name in ("celery", "redis")):
        install("Celery", str(place / "bin/pip"), "-q", "install",
                "-r", str(LISTS / "requirements.txt"), "-r", str(LISTS / "workers.txt"))
    return [str(place / "bin/python"), "-B", str(PROGRAMS / program)]
