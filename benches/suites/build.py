"""A build of Holdfast that is measured: its program, its profile and its commit."""

import re
from pathlib import Path
from typing import NamedTuple

from harness.processes import ROOT, Failure, output

from . import libraries, peers

# The optimised profiles. The first is measured unless another server is given.
PROFILES = ("release", "quick", "dist")
TUNED = "tuned"
UNKNOWN = "unknown"


class Build(NamedTuple):
    program: str
    profile: str
    commit: str


def compile_server(profile: str) -> str:
    return str(libraries.cargo("--locked", "-p", "holdfast", "--bin", "holdfast-server", profile=profile) / "holdfast-server")


def tuned_server() -> str:
    """It is not built here, because that takes two builds and a training."""
    for program in libraries.TARGET.glob(f"tuning/*/{TUNED}/holdfast-server"):
        return str(program)
    raise Failure("there is no tuned server: run scripts/tune")


def profile_of(program: str) -> str:
    """The server does not know its profile, but cargo names the directory after it."""
    directory = Path(program).resolve().parent.name
    return directory if directory in (*PROFILES, TUNED) else "dev" if directory == "debug" else UNKNOWN


def commit_of(program: str) -> str:
    """Returns the commit that the server names. Only an optimised build names one."""
    named = re.search(r"commit=(\S+)", output([program, "--version"]))
    if named and named[1] != UNKNOWN:
        return named[1]
    head = output(["git", "-C", str(ROOT), "rev-parse", "--short=8", "HEAD"]) if (ROOT / ".git").exists() else UNKNOWN
    return f"{head}, a development build"


def find_build(server: str, profile: str | None = None) -> Build:
    """`server` is a program, or a profile in which this checkout is built. `profile` names that of a copied program."""
    program = compile_server(server) if server in PROFILES else tuned_server() if server == TUNED else peers.program(server)
    found = profile_of(program)
    return Build(program, profile if profile and found == UNKNOWN else found, commit_of(program))
