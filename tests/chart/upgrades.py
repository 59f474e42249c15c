"""Installs the Helm chart, and upgrades to it from the last release, where Helm can look up what is installed.

`tests/chart/run --upgrades` starts it, with the control plane of controller.py. No server runs. Each scenario
has a namespace of its own. Arguments: scenarios.
"""

import base64
import json
import re
import shlex
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from charts import CHART, helm, own_certificate, parent_chart, released_chart
from controller import start_control_plane, wait
from pods import Resource, run

UNLISTED = "The certificate does not list this name"


def listed(kind: str, *options: str) -> dict[str, Resource]:
    items = json.loads(run("kubectl", "get", kind, "--output=json", *options))["items"]
    return {it["metadata"]["name"]: it for it in items}


def secrets() -> Resource:
    return {name: it["data"] for name, it in listed("secrets", "--selector=owner!=helm").items()}


def lasting() -> list[Resource]:
    """What an upgrade must keep."""
    return [secrets(), {name: it["metadata"]["uid"] for name, it in listed("statefulsets,pvc").items()}]


def reached(service: str) -> set[str]:
    selector = listed("services")[service]["spec"]["selector"]
    return set(listed("pods", "--selector", ",".join(f"{key}={value}" for key, value in selector.items())))


def pods_of(name: str) -> set[str]:
    return {f"{name}-{number}" for number in range(3)}


def deploy(chart: Path, values: Resource, *options: str) -> str:
    return helm(values, "upgrade", "--install", "shop", str(chart), "--create-namespace", *options)


def upgrade(old: Path, new: Path, values: Resource, names: list[str], *options: str) -> None:
    """No pod becomes ready, so the rollout stops with both old and new pods. The Services must reach them all."""
    deploy(old, values)
    wait("the pods exist", lambda: len(listed("pods")) == 3 * len(names))
    before = lasting()
    revisions = ",".join(pod["metadata"]["labels"]["controller-revision-hash"] for pod in listed("pods").values())
    replaced = f"--selector=controller-revision-hash notin ({revisions})"
    deploy(new, values, *options)
    wait("a pod is replaced", lambda: len(listed("pods", replaced)) == len(names))
    assert lasting() == before, "secrets or volumes have changed"
    for name in names:
        assert reached(name) & reached(f"{name}-members") & reached(f"{name}-sticky") >= pods_of(name), f"{name} has lost pods"


def plain(scratch: Path) -> None:
    upgrade(released_chart(scratch), CHART, {"tls": {"enabled": True}}, ["shop-holdfast"])
    assert not listed("configmaps", "--selector=app.kubernetes.io/instance=shop")


def unlisted(scratch: Path) -> None:
    """The notes warn of a certificate that lacks the name of the sticky Service."""
    keys = [f"--from-literal={name}={text}" for name, text in own_certificate(scratch).items()]
    run("kubectl", "create", "namespace", "unlisted")
    run("kubectl", "create", "secret", "generic", "mine", *keys)
    assert UNLISTED in deploy(CHART, {"tls": {"enabled": True, "existingSecret": "mine"}})


def reused(scratch: Path) -> None:
    """With this option, Helm leaves out the defaults of all new values."""
    upgrade(released_chart(scratch), CHART, {}, ["shop-holdfast"], "--reuse-values")


def memory(scratch: Path) -> None:
    """The notes warn of the upgrade that lowers maxmemory, and of no other."""
    values: Resource = {"resources": {"requests": {"memory": "128Mi"}, "limits": {"memory": "128Mi"}}}
    deploy(released_chart(scratch), {})
    for notes in deploy(CHART, values, "--dry-run=server"), deploy(CHART, values):
        assert re.search("WARNING: .* lowers maxmemory to 64mb.* config.maxmemory=1536mb", notes), notes
    assert "WARNING" not in deploy(CHART, values)


def alias(scratch: Path) -> None:
    old, new = (parent_chart(scratch, {"queue": chart}) for chart in [released_chart(scratch), CHART])
    upgrade(old, new, {}, ["shop-holdfast"])


def twice(scratch: Path) -> None:
    names = ["queue", "cache"]
    old, new = (parent_chart(scratch, dict.fromkeys(names, chart)) for chart in [released_chart(scratch), CHART])
    values = {name: {"fullnameOverride": name, "auth": {"existingSecret": "mine"}} for name in names}
    upgrade(old, new, values, names)
    assert all(reached(it) == reached(f"{it}-members") <= pods_of(it) for it in names), "the Services are not apart"


def rotation(_: Path) -> None:
    """An upgrade keeps what the user has edited, and a new password changes nothing else."""
    values: Resource = {"tls": {"enabled": True}}
    deploy(CHART, values)
    change = {"stringData": {"raft-secret": "new", "raft-secret-alternate": "old"}}
    run("kubectl", "patch", "secret", "shop-holdfast", "--patch", json.dumps(change))
    wanted = secrets()
    assert UNLISTED not in deploy(CHART, values)
    assert secrets() == wanted
    deploy(CHART, values | {"auth": {"password": "mine"}})
    wanted["shop-holdfast"]["password"] = base64.b64encode(b"mine").decode()
    assert secrets() == wanted


def metrics(scratch: Path) -> None:
    """A Secret with only a password gets a metrics-token beside it."""
    run("kubectl", "create", "namespace", "metrics")
    run("kubectl", "create", "secret", "generic", "mine", "--from-literal=password=secret")
    values = {"auth": {"existingSecret": "mine"}, "metrics": {"podMonitor": True}}
    names = {"kind": "PodMonitor", "plural": "podmonitors"}
    schema = {"openAPIV3Schema": {"type": "object", "x-kubernetes-preserve-unknown-fields": True}}
    definition = scratch / "podmonitors.json"
    definition.write_text(json.dumps({
        "apiVersion": "apiextensions.k8s.io/v1", "kind": "CustomResourceDefinition",
        "metadata": {"name": "podmonitors.monitoring.coreos.com"},
        "spec": {"group": "monitoring.coreos.com", "scope": "Namespaced", "names": names,
                 "versions": [{"name": "v1", "served": True, "storage": True, "schema": schema}]},
    }))
    run("kubectl", "create", f"--filename={definition}")
    run("kubectl", "wait", "--for=condition=Established", f"--filename={definition}")
    deploy(CHART, values)
    before = secrets()
    token = listed("podmonitors")["shop-holdfast"]["spec"]["podMetricsEndpoints"][0]["authorization"]["credentials"]
    assert token["key"] in before[token["name"]]
    deploy(CHART, values)
    assert secrets() == before


def readme_command(number: int) -> list[str]:
    text = (CHART / "README.md").read_text().replace("\\\n", "")
    return shlex.split(re.findall(r"^helm install .*", text, re.M)[number])


def trial(_: Path) -> None:
    """The README's first command needs only the rights of the role `edit`, in one namespace."""
    run("kubectl", "create", "namespace", "trial")
    for role in "edit", "view":
        run("kubectl", "create", "rolebinding", role, f"--clusterrole=system:aggregate-to-{role}", "--user=developer")
    assert "WARNING" not in run(*readme_command(0), "--kube-as-user=developer")
    wait("the pods exist", lambda: reached("holdfast") == pods_of("holdfast"))


def production(_: Path) -> None:
    notes = run(*readme_command(1), "--create-namespace")
    assert "WARNING" not in notes and "rediss://holdfast-sticky.production.svc:6379" in notes, notes
    wait("the pods exist", lambda: reached("holdfast") == reached("holdfast-sticky") == pods_of("holdfast"))
    with tempfile.NamedTemporaryFile() as certificate:
        Path(certificate.name).write_bytes(base64.b64decode(secrets()["holdfast-tls"]["tls.crt"]))
        for service in "holdfast", "holdfast-sticky":
            for host in service, f"{service}.production.svc", f"{service}.production.svc.cluster.local":
                assert "does match" in run("openssl", "x509", "-noout", "-in", certificate.name, "-checkhost", host), host


def main() -> None:
    scenarios = {it.__name__: it for it in [plain, unlisted, reused, memory, alias, twice, rotation, metrics, trial, production]}
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        start_control_plane(stack, Path(directory))
        for name in sys.argv[1:] or scenarios:
            print(name)
            run("kubectl", "config", "set-context", "--current", f"--namespace={name}")
            scenarios[name](Path(directory))


if __name__ == "__main__":
    main()
