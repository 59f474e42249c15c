"""Shows that a rollout by Kubernetes' own controllers never takes the majority.

`tests/chart/run --controller` starts it. The control plane listens on loopback and has a kubeconfig of its own.
There is no kubelet, so no server runs: this script says which pods are ready. Arguments: scenarios.
"""

import json
import os
import secrets
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from pathlib import Path

from pods import Resource, run

CHART = "server/packaging/helm/holdfast"
MANIFESTS = "server/packaging/kubernetes"
# Above the controller's longest pause between two tries.
TIMEOUT_S = 1100
# Long enough for the controller to delete a pod, if it were going to, and for a new policy to take effect.
SETTLE_S = 4


def wait(what: str, condition: Callable[[], bool]) -> None:
    began = time.monotonic()
    while not condition():
        assert time.monotonic() - began < TIMEOUT_S, f"timed out: {what}"
        time.sleep(0.5)
    print(f"  {what}: {time.monotonic() - began:.1f} s")


def free_port() -> int:
    with socket.create_server(("127.0.0.1", 0)) as listener:
        return listener.getsockname()[1]


def start_control_plane(stack: ExitStack, place: Path) -> None:
    def start(program: str, *arguments: str) -> None:
        log = stack.enter_context((place / f"{program}.log").open("w"))
        stack.callback(stack.enter_context(subprocess.Popen([program, *arguments], stdout=log, stderr=log)).kill)

    store, peer = (f"http://127.0.0.1:{free_port()}" for _ in range(2))
    port, token, key, config = free_port(), secrets.token_hex(16), place / "accounts.key", place / "kubeconfig"
    run("openssl", "genrsa", "-out", str(key), "2048")
    (place / "tokens").write_text(f"{token},admin,admin,system:masters\n")
    cluster = {"server": f"https://127.0.0.1:{port}", "certificate-authority": f"{place}/apiserver.crt"}
    config.touch(0o600)
    config.write_text(json.dumps({
        "apiVersion": "v1", "kind": "Config", "current-context": "check",
        "clusters": [{"name": "check", "cluster": cluster}],
        "users": [{"name": "admin", "user": {"token": token}}],
        "contexts": [{"name": "check", "context": {"cluster": "check", "user": "admin", "namespace": "default"}}],
    }))
    # Invariant: no program here can reach another cluster.
    for name in [name for name in os.environ if name.startswith(("KUBE", "HELM_"))]:
        del os.environ[name]
    os.environ.update(KUBECONFIG=str(config), KUBECACHEDIR=f"{place}/cache")
    start("etcd", f"--data-dir={place}/etcd", f"--listen-client-urls={store}", f"--advertise-client-urls={store}",
          f"--listen-peer-urls={peer}", f"--initial-advertise-peer-urls={peer}", f"--initial-cluster=default={peer}")
    start("kube-apiserver", f"--etcd-servers={store}", "--bind-address=127.0.0.1", f"--secure-port={port}",
          "--advertise-address=127.0.0.1", "--endpoint-reconciler-type=none", f"--cert-dir={place}",
          f"--token-auth-file={place}/tokens", "--authorization-mode=RBAC", "--service-account-issuer=check",
          f"--service-account-key-file={key}", f"--service-account-signing-key-file={key}")
    probe = ["kubectl", "get", "--raw", "/readyz"]
    wait("the API server is ready", lambda: subprocess.run(probe, capture_output=True, check=False).returncode == 0)
    start("kube-controller-manager", f"--kubeconfig={config}", "--secure-port=0", "--leader-elect=false",
          "--use-service-account-credentials", "--controllers=statefulset,disruption,serviceaccount,garbagecollector")


def pods() -> dict[int, str]:
    """The unique id of each pod, by its number."""
    found = [pod["metadata"] for pod in json.loads(run("kubectl", "get", "pods", "--output=json"))["items"]]
    return {int(pod["name"].rpartition("-")[2]): pod["uid"] for pod in found}


def patch(number: int, change: Resource, *options: str) -> None:
    run("kubectl", "patch", "pod", f"holdfast-{number}", "--type=merge", "--patch", json.dumps(change), *options)


def report(number: int, ready: str, since_s: int = 60) -> None:
    """Does the work of a kubelet."""
    moment = (datetime.now(UTC) - timedelta(seconds=since_s)).strftime("%Y-%m-%dT%H:%M:%SZ")
    condition = {"type": "Ready", "status": ready, "lastTransitionTime": moment}
    patch(number, {"status": {"phase": "Running", "conditions": [condition]}}, "--subresource=status")


def expect_replaced(before: dict[int, str], numbers: set[int], what: str) -> None:
    wait(what, lambda: all(pods().get(number) not in (None, before[number]) for number in numbers))
    time.sleep(SETTLE_S)
    now = pods()
    replaced = {number for number in before if now.get(number) != before[number]}
    assert replaced == numbers, f"{what}: the pods {replaced} were deleted"


def start_with_pod_0_down() -> dict[int, str]:
    wait("three pods", lambda: len(pods()) == 3)
    for number, ready in enumerate(["False", "True", "True"]):
        report(number, ready)
    time.sleep(SETTLE_S)
    return pods()


def roll(update: Callable[[], object]) -> None:
    before = start_with_pod_0_down()
    update()
    expect_replaced(before, set(), "nothing goes while pod 0 is down")
    report(0, "True")
    expect_replaced(before, {2}, "pod 2 goes once pod 0 is back")
    before = pods()
    update()
    expect_replaced(before, {2}, "a second update replaces the pod that does not start")
    report(2, "True", since_s=0)
    expect_replaced(before, {2}, "pod 1 stays during minReadySeconds")
    # A pod that is being evicted is still ready for a while.
    patch(0, {"metadata": {"finalizers": ["holdfast.example/stopping"]}})
    run("kubectl", "delete", "pod", "holdfast-0", "--wait=false")
    time.sleep(SETTLE_S)
    report(2, "True")
    expect_replaced(before, {2}, "pod 1 stays while pod 0 stops")
    patch(0, {"metadata": {"finalizers": None}})
    expect_replaced(before, {0, 2}, "a pod that was deleted comes back updated")
    report(0, "True")
    # After so many refusals the controller would rest for minutes. The chart's README has this shortcut.
    time.sleep(SETTLE_S)
    run("kubectl", "annotate", "--overwrite", "statefulset/holdfast", f"retry={time.time():.0f}")
    expect_replaced(before, {0, 1, 2}, "pod 1 goes last")
    report(1, "True")
    run("kubectl", "rollout", "status", "statefulset/holdfast")
    report(0, "False")
    run("kubectl", "scale", "statefulset/holdfast", "--replicas=0")
    # The budget learns of the new size only with the next change of a pod.
    run("kubectl", "delete", "pod", "holdfast-0", "--ignore-not-found")
    wait("scaled to zero", lambda: not pods())


def upgrade(*options: str) -> None:
    run("helm", "upgrade", "--install", "holdfast", CHART, f"--set-string=image.tag={secrets.token_hex(4)}", *options)


def uninstall() -> None:
    run("helm", "uninstall", "holdfast")
    wait("uninstalled", lambda: not pods())
    time.sleep(SETTLE_S)


def unguarded() -> None:
    """Without the guard the controller does take the majority, so the other scenarios prove something."""
    upgrade("--set=rolloutGuard=false")
    before = start_with_pod_0_down()
    upgrade("--set=rolloutGuard=false")
    expect_replaced(before, {2}, "pod 2 goes although pod 0 is down")
    uninstall()


def chart() -> None:
    upgrade()
    start_with_pod_0_down()
    # The guard must also work after a second installation.
    uninstall()
    upgrade()
    roll(upgrade)
    uninstall()


def unattended() -> None:
    """Pods become available in real time, and nothing prompts the controller."""
    upgrade()
    before = start_with_pod_0_down()
    upgrade()
    for ready, replaced in [(0, {2}), (2, {1, 2}), (1, {0, 1, 2})]:
        report(ready, "True", since_s=0)
        expect_replaced(before, replaced, f"pod {min(replaced)} goes")
    uninstall()


def manifest() -> None:
    run("kubectl", "apply", "--filename", MANIFESTS)
    roll(lambda: run("kubectl", "rollout", "restart", "statefulset/holdfast"))


def main() -> None:
    scenarios = {it.__name__: it for it in [chart, unattended, unguarded, manifest]}
    with tempfile.TemporaryDirectory() as directory, ExitStack() as stack:
        try:
            start_control_plane(stack, Path(directory))
            for name in sys.argv[1:] or scenarios:
                print(name)
                scenarios[name]()
        except Exception:
            for log in Path(directory).glob("*.log"):
                print(f"-- {log.name}", *log.read_text().splitlines()[-8:], sep="\n")
            raise


if __name__ == "__main__":
    main()
