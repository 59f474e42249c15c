"""Takes the Helm chart and the plain manifest through the life of a cluster, with real servers.

`tests/chart/run --run` starts it in namespaces of its own. Arguments: the server, and scenarios.
"""

import base64
import http.client
import json
import os
import re
import shutil
import sys
import tempfile
import time
import traceback
from collections.abc import Callable
from contextlib import closing
from datetime import UTC, datetime
from pathlib import Path
from signal import SIGKILL, SIGTERM

import yaml
from charts import LAST_RELEASE, own_certificate, render
from pods import Pod, Resource, Site, run

PACKAGING = Path("server/packaging")
MANIFEST = PACKAGING / "kubernetes/holdfast.yaml"
TIMEOUT_S = 60
# Long enough for nodes to found a cluster, if they were going to.
FOUNDING_S = 3
TLS: Resource = {"enabled": True, "existingSecret": "certificate", "requireClientCertificate": True}


def apply(site: Site, text: str) -> None:
    site.apply([resource for resource in yaml.safe_load_all(text) if resource])


def install(site: Site, name: str, values: Resource) -> None:
    site.apply(render({"fullnameOverride": name, "auth": {"existingSecret": "complete"}} | values))


def create_secrets(site: Site) -> None:
    """Without an API server the chart generates none."""
    site.create_secret("complete", {key: f"the {key}" for key in ["password", "raft-secret", "admin-token", "metrics-token"]})
    site.create_secret(TLS["existingSecret"], own_certificate(site.dir))


def start(site: Site, name: str, *numbers: int) -> list[Pod]:
    return [Pod(site, name, number, f"zone-{number % 3}") for number in numbers]


def get(pod: Pod, path: str, token: str = "HOLDFAST_ADMIN_TOKEN") -> tuple[int, str]:
    """The status is 0 if the admin port does not answer. Probes are sent without a token. The password stands in for a missing one."""
    assert pod.process.poll() is None, f"{pod.name} has exited"
    headers = {}
    if token in pod.env:
        headers["Authorization"] = f"Bearer {pod.env[token]}"
    elif token:
        headers["Authorization"] = "Basic " + base64.b64encode(f"default:{pod.env['HOLDFAST_PASSWORD']}".encode()).decode()
    port = next(it["containerPort"] for it in pod.container["ports"] if it["name"] == "admin")
    try:
        with closing(http.client.HTTPConnection(pod.address, port, timeout=3)) as connection:
            connection.request("GET", path, headers=headers)
            answer = connection.getresponse()
            return answer.status, answer.read().decode()
    except OSError as error:
        return 0, str(error)


def probe(pod: Pod, kind: str) -> tuple[int, str]:
    return get(pod, pod.container[f"{kind}Probe"]["httpGet"]["path"], token="")


def status(pod: Pod) -> Resource:
    code, text = get(pod, "/status")
    assert code == 200, f"{pod.name}: {code} {text}"
    return json.loads(text)


def ask(pod: Pod, command: str) -> str:
    tls = "--tls --cacert {0}/ca.crt --cert {0}/tls.crt --key {0}/tls.key".format("/etc/holdfast-tls")
    return pod.execute("redis-cli", "-e", *(tls.split() if "tls" in pod.volumes else []), *command.split())


def wait(what: str, condition: Callable[[], bool]) -> None:
    began = time.monotonic()
    while not condition():
        assert time.monotonic() - began < TIMEOUT_S, f"timed out: {what}"
        time.sleep(0.2)
    print(f"  {what}: {time.monotonic() - began:.1f} s")


def settle(site: Site, what: str, value: str = "kept") -> None:
    """Waits until the pods are ready, and are exactly the voters of one cluster in which `key` has `value`."""
    pods = site.pods.values()

    def is_whole() -> bool:
        if any(probe(pod, "readiness")[0] != 200 for pod in pods):
            return False
        views = [status(pod)["raft"] for pod in pods]
        assert len({view["cluster"] for view in views}) == 1, "there are two clusters"
        wanted = {(view["id"], True, False) for view in views}
        return all({(it["id"], it["voter"], it["lost"]) for it in view["members"]} == wanted for view in views)

    wait(what, is_whole)
    for pod in pods:
        assert ask(pod, "GET key") == value, pod.name
        ask(pod, "INCR writes")


def expect_no_cluster(pods: list[Pod]) -> None:
    wait("live", lambda: all(probe(pod, kind)[0] == 200 for pod in pods for kind in ["startup", "liveness"]))
    time.sleep(FOUNDING_S)
    assert all(probe(pod, "readiness")[0] == 503 for pod in pods), "a cluster was founded"


def roll(site: Site) -> None:
    for name in sorted(site.pods, reverse=True):
        pod = site.pods[name]
        pod.delete(SIGTERM)
        pod.recreate()
        settle(site, f"{name} is updated")


def lose_volume(pod: Pod, value: str = "kept") -> None:
    old_id = status(pod)["raft"]["id"]
    pod.delete(SIGKILL)
    shutil.rmtree(pod.data)
    pod = pod.recreate()
    settle(pod.site, f"{pod.name} is back without its volume", value)
    assert status(pod)["raft"]["id"] != old_id


def kill_all(site: Site) -> list[Pod]:
    pods = list(site.pods.values())
    for pod in pods:
        pod.delete(SIGKILL)
    return pods


def defaults(site: Site) -> None:
    """Founding, new addresses, a lost volume, growing and shrinking."""
    install(site, "db", {})
    pods = start(site, "db", 2, 1)
    expect_no_cluster(pods)
    assert "db-0" in probe(pods[0], "readiness")[1], "it does not say for whom it waits"
    start(site, "db", 0)
    settle(site, "founded", "")
    ask(pods[0], "SET key kept")
    assert "redis_mode:standalone" in ask(pods[0], "INFO server")
    zones = {pod.zone for pod in site.pods.values()}
    wait("zones are known", lambda: {it["zone"] for it in status(pods[0])["raft"]["members"]} == zones)
    roll(site)
    for pod in kill_all(site):
        pod.recreate()
    settle(site, "all have new addresses at once")
    lose_volume(next(pod for pod in site.pods.values() if status(pod)["raft"]["role"] == "leader"))

    install(site, "db", {"replicas": 5})
    added = start(site, "db", 3, 4)
    settle(site, "grown to five")
    for pod in added:
        ask(site.pods["db-0"], f"RAFT.NODE REMOVE {status(pod)['raft']['id']}")
    install(site, "db", {})
    for pod in added:
        pod.delete(SIGTERM)
    settle(site, "shrunk to three")


def single(site: Site) -> None:
    """One pod, which later gets two more."""
    install(site, "one", {"replicas": 1})
    pod = start(site, "one", 0)[0]
    settle(site, "founded", "")
    ask(pod, "SET key kept")
    install(site, "one", {})
    start(site, "one", 1, 2)
    settle(site, "grown to three")


def majority(site: Site) -> None:
    """Two volumes are lost for good, as in docs/operating/recovery.md."""
    install(site, "lost", {})
    survivor, *lost = start(site, "lost", 0, 1, 2)
    settle(site, "founded", "")
    ask(survivor, "SET key kept")
    ask(survivor, "GET key")
    kill_all(site)
    for pod in lost:
        shutil.rmtree(pod.data)
    survivor = survivor.recreate()
    expect_no_cluster([survivor, *(pod.recreate() for pod in lost)])
    ask(survivor, "CONFIG SET raft-stale-reads yes")
    ask(survivor, "SAVE")
    survivor.execute("mv", "dump.rdb", "before-recovery.rdb")
    ask(survivor, "RAFT.GROUP RECOVER 0")
    settle(site, "recovered")


def damage(site: Site) -> None:
    """A server that sets its files aside restarts itself, and must keep the secrets of the entry point."""
    install(site, "hurt", {})
    pod = start(site, "hurt", 0, 1, 2)[0]
    settle(site, "founded", "")
    ask(pod, "SET key kept")
    pod.delete(SIGKILL)
    for file in (pod.data / "raft").rglob("*"):
        if file.is_file() and file.name != "identity":
            with file.open("r+b") as opened:
                opened.write(b"damage" * 10)
    pod = pod.recreate()
    settle(site, "back with damaged files")
    assert "NOAUTH" in pod.execute("env", "-u", "REDISCLI_AUTH", "redis-cli", "PING")


def password(site: Site) -> None:
    """A Secret with only a password. That changes, a volume is lost, and the user rotates to a raft-secret of their own."""
    site.create_secret("mine", {"redis-password": "first"})
    install(site, "own", {"auth": {"existingSecret": "mine", "existingSecretPasswordKey": "redis-password"}, "tls": TLS})
    pod = start(site, "own", 0, 1, 2)[0]
    settle(site, "founded", "")
    ask(pod, "SET key kept")
    derived = ask(pod, "CONFIG GET raft-secret").split()[1]
    secret = {"redis-password": 'the "second" $one'}
    site.create_secret("mine", secret)
    roll(site)
    lose_volume(site.pods["own-1"])
    for pod in kill_all(site):
        pod.recreate()
    settle(site, "all have restarted at once")
    for current, alternate in [(derived, "new"), ("new", derived), ("new", "")]:
        site.create_secret("mine", secret | {"raft-secret": current, "raft-secret-alternate": alternate})
        roll(site)


def adopted(site: Site) -> None:
    """The Secret had a raft-secret, as one that Helm has generated does. A rendering with auth.password has none."""
    install(site, "argo", {})
    pod = start(site, "argo", 0, 1, 2)[0]
    settle(site, "founded", "")
    ask(pod, "SET key kept")
    for value in site.secret("complete")["password"], "another":
        install(site, "argo", {"auth": {"password": value}})
        roll(site)


def restore(site: Site) -> None:
    """TLS, metrics, an encrypted backup, and a second release from the moment before a FLUSHALL."""
    site.create_secret("backup-key", {"key": "0123456789abcdef" * 2})
    values: Resource = {
        "tls": TLS,
        "config": {"backup-lag": 1, "raft-groups": 2},
        "backup": {"url": "file:///store/old", "keySecret": "backup-key"},
        "extraVolumes": [{"name": "store", "persistentVolumeClaim": {"claimName": "store"}}],
        "extraVolumeMounts": [{"name": "store", "mountPath": "/store"}],
    }
    install(site, "old", values)
    pod = start(site, "old", 0, 1, 2)[0]
    settle(site, "founded", "")
    ask(pod, "SET key kept")
    wait_for_backup(pod)
    moment = datetime.now(UTC).strftime("%Y-%m-%dT%H:%M:%SZ")
    time.sleep(1)
    ask(pod, "FLUSHALL")
    wait_for_backup(pod)

    metrics = get(pod, "/metrics", "HOLDFAST_METRICS_TOKEN")[1]
    for file in ["alerts.yml", "dashboard.json"]:
        for name in re.findall(r"\w+_(?:tls|backup|autopilot)_\w+", (PACKAGING / "monitoring" / file).read_text()):
            assert f"\n{name}" in metrics, f"{file} uses {name}, which does not exist"
    for option in ["--list-backups", "--verify-backup"]:
        pod.execute("holdfast-server", option, "file:///store/old", "--backup-key-file", "/etc/holdfast-backup/key")
    kill_all(site)

    values["backup"]["url"] = "file:///store/new"
    values["auth"] = {"password": "another"}
    install(site, "new", values | {"restore": {"url": "file:///store/old", "until": moment}})
    pod = start(site, "new", 0)[0]
    expect_no_cluster([pod])
    pod.delete(SIGKILL)
    pod = start(site, "new", 2, 1, 0)[-1]
    settle(site, "restored, with a restart before founding")
    ask(pod, "SET key newer")
    wait_for_backup(pod)
    lose_volume(pod, "newer")


def wait_for_backup(pod: Pod) -> None:
    # With a margin for rounding.
    moment = time.monotonic() + 2

    def is_covered() -> bool:
        age_s = status(pod)["backup"]["age_s"]
        return age_s is not None and time.monotonic() - age_s > moment

    wait("backed up", is_covered)


def manifest(site: Site) -> None:
    """The released manifest with this image, then today's on its volumes and on new ones. No zones."""
    site.create_secret("holdfast", {key: f"the {key}" for key in ["password", "raft-secret", "admin-token"]})
    apply(site, run("git", "show", f"{LAST_RELEASE}:{MANIFEST}"))
    pods = [Pod(site, "holdfast", number, "") for number in range(3)]
    settle(site, "founded", "")
    ask(pods[0], "SET key kept")
    pods[0].execute("holdfast-member", "answers")
    lose_volume(pods[1])
    apply(site, MANIFEST.read_text())
    roll(site)
    for pod in kill_all(site):
        shutil.rmtree(pod.data)
        pod.recreate()
    settle(site, "founded", "")


def main() -> int:
    scenarios = {it.__name__: it for it in [defaults, single, majority, damage, password, adopted, restore, manifest]}
    failed = 0
    # The pods' user reads what is written here.
    os.umask(0o022)
    with tempfile.TemporaryDirectory() as directory:
        site = Site(Path(directory), Path(sys.argv[1]))
        create_secrets(site)
        for name in sys.argv[2:] or scenarios:
            print(name)
            try:
                scenarios[name](site)
            except Exception:
                failed += 1
                traceback.print_exc()
                for pod in site.pods.values():
                    print(f"-- {pod.name} at {pod.address}", *pod.log.read_text().splitlines()[-12:], sep="\n")
            kill_all(site)
    return 1 if failed else 0


if __name__ == "__main__":
    sys.exit(main())
