"""The releases of Redis and Valkey that the benchmarks compare with."""

import os
import shutil
import subprocess
import sys
from pathlib import Path

REDIS = "redis-server=8.8"
VALKEY = "valkey-server=9.1"


def program(peer: str) -> str:
    """Returns the path of a server: a program, or `NAME=VERSION` of conda-forge, which is installed."""
    name, is_package, version = peer.partition("=")
    if not is_package:
        return shutil.which(peer) or sys.exit(f"bench: there is no program {peer}")
    cache = Path(os.environ.get("XDG_CACHE_HOME") or Path.home() / ".cache")
    place = cache / f"holdfast-{name}-{version}"
    path = place / "bin" / name
    if not path.exists() and shutil.which("micromamba"):
        print(f"installing {peer}", flush=True)
        create = ["micromamba", "create", "-y", "-q", "-p", str(place), "-c", "conda-forge", peer]
        subprocess.run(create, check=False)
    if not path.exists():
        sys.exit(f"bench: {peer} cannot be installed: install micromamba, or give --against PROGRAM")
    return str(path)
