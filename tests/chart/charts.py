"""Prepares and renders the Helm chart for its checks: as it is, as it was last released, and inside a parent chart."""

import json
import shutil
import subprocess
import tempfile
from pathlib import Path

import yaml
from pods import Resource, run

CHART = Path("server/packaging/helm/holdfast")
LAST_RELEASE = Path("tests/releases/commits.txt").read_text().split()[-1]


class Refused(Exception):
    """Holds Helm's message."""


def helm(values: Resource, *arguments: str) -> str:
    command = ["helm", *arguments, "--values=-"]
    done = subprocess.run(command, input=json.dumps(values), text=True, capture_output=True, check=False)
    if done.returncode:
        raise Refused(done.stderr)
    return done.stdout


def render(values: Resource, *options: str, chart: Path = CHART) -> list[Resource]:
    """The resources of the release `shop`, without an API server."""
    text = helm(values, "template", "shop", str(chart), "--namespace=default", "--kube-version=1.35.0", *options)
    return [resource for resource in yaml.safe_load_all(text) if resource]


def released_chart(scratch: Path) -> Path:
    place = Path(tempfile.mkdtemp(dir=scratch))
    run("git", "archive", "--prefix=holdfast/", f"--output={place}/chart.tar", f"{LAST_RELEASE}:{CHART}")
    shutil.unpack_archive(place / "chart.tar", place)
    return place / "holdfast"


def own_certificate(scratch: Path) -> dict[str, str]:
    """The keys of a user's Secret for TLS. The certificate lists none of the chart's names."""
    place = Path(tempfile.mkdtemp(dir=scratch))
    create = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-noenc"]
    run(*create, "-subj", "/CN=authority", "-keyout", f"{place}/ca.key", "-out", f"{place}/ca.crt")
    run(*create, "-subj", "/CN=member", "-keyout", f"{place}/tls.key", "-out", f"{place}/tls.crt",
        "-CA", f"{place}/ca.crt", "-CAkey", f"{place}/ca.key", "-addext", "basicConstraints=CA:FALSE")
    return {name: (place / name).read_text() for name in ["ca.crt", "tls.crt", "tls.key"]}


def parent_chart(scratch: Path, charts: dict[str, Path]) -> Path:
    """A chart that has each of `charts` under its alias."""
    place = Path(tempfile.mkdtemp(dir=scratch))
    dependencies = []
    for alias, chart in charts.items():
        name = yaml.safe_load((chart / "Chart.yaml").read_text())["name"]
        shutil.copytree(chart, place / "charts" / name, dirs_exist_ok=True)
        dependencies.append({"name": name, "version": "*", "alias": alias})
    about = {"apiVersion": "v2", "name": "parent", "version": "1.0.0", "dependencies": dependencies}
    (place / "Chart.yaml").write_text(json.dumps(about))
    return place
