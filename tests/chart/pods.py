"""Runs the pods of a StatefulSet without Kubernetes, for rollouts.py.

A pod has a network namespace, a new address at every start, and a root directory with its volumes, the
image's scripts and this machine's /usr. A shared hosts file stands in for cluster DNS.
"""

import base64
import itertools
import os
import re
import shlex
import shutil
import signal
import subprocess
from pathlib import Path
from typing import Any

Resource = dict[str, Any]

SUBNET = "10.63.79"
DOMAIN = "default.svc.cluster.local"
COMMAND_TIMEOUT_S = 60
# As in the image, a link to the entry point comes before the server.
IMAGE_PATH = "/image/local:/image:/usr/bin:/usr/sbin"
SYSTEM_DIRS = ["/usr", "/bin", "/lib", "/lib64", "/dev", "/proc"]


def run(*command: str) -> str:
    """Returns what a command prints. It must succeed."""
    return subprocess.check_output(command, text=True, timeout=COMMAND_TIMEOUT_S)


def ip(arguments: str) -> None:
    run("ip", *arguments.split())


def expand(text: str, env: dict[str, str]) -> str:
    """Replaces $(NAME), as Kubernetes does."""
    return re.sub(r"\$\((\w+)\)", lambda found: env.get(found[1], found[0]), text)


class Site:
    """The network, the image, the volumes, and the resources that were applied."""

    def __init__(self, directory: Path, server: Path) -> None:
        assert os.getpid() == 1, "needs namespaces of its own: use tests/chart/run --run"
        self.dir = directory
        self.resources: dict[tuple[str, str], Resource] = {}
        self.pods: dict[str, Pod] = {}
        self.serials = itertools.count(2)
        # Keeps the names of the network namespaces private.
        run("mount", "-t", "tmpfs", "none", "/run")
        ip("link add pods type bridge")
        ip(f"address add {SUBNET}.1/24 dev pods")
        # Otherwise the bridge's hardware address changes as pods come and go.
        ip("link set pods address 02:00:00:00:00:01 up")
        image = directory / "image"
        (image / "local").mkdir(parents=True)
        (image / "local/holdfast-server").symlink_to("/image/entrypoint")
        shutil.copy(server, image / "holdfast-server")
        for script in ["entrypoint", "holdfast-member"]:
            shutil.copy(f"server/packaging/docker/{script}", image)
            (image / script).chmod(0o755)
        (directory / "hosts").touch()

    def apply(self, resources: list[Resource]) -> None:
        """Pods that run are not affected."""
        for resource in resources:
            self.resources[resource["kind"], resource["metadata"]["name"]] = resource

    def create_secret(self, name: str, values: dict[str, str]) -> None:
        data = {key: base64.b64encode(value.encode()) for key, value in values.items()}
        self.resources["Secret", name] = {"data": data}

    def secret(self, name: str) -> dict[str, str]:
        data = self.resources["Secret", name]["data"]
        return {key: base64.b64decode(value).decode() for key, value in data.items()}

    def publish_names(self) -> None:
        lines = [f"{pod.address} {pod.host}.{DOMAIN} {pod.host}" for pod in self.pods.values()]
        # In place, because the pods have this file mounted.
        with (self.dir / "hosts").open("r+") as hosts:
            hosts.write("\n".join(["127.0.0.1 localhost", *lines, ""]))
            hosts.truncate()


class Pod:
    """Starts when it is made. `zone` is that of its machine."""

    def __init__(self, site: Site, set_name: str, number: int, zone: str) -> None:
        self.site, self.set_name, self.number, self.zone = site, set_name, number, zone
        stateful_set = site.resources["StatefulSet", set_name]["spec"]
        service = stateful_set["serviceName"]
        assert site.resources["Service", service]["spec"]["publishNotReadyAddresses"]
        self.spec = stateful_set["template"]["spec"]
        self.metadata = stateful_set["template"]["metadata"]
        self.container = self.spec["containers"][0]
        self.user = self.spec["securityContext"]["runAsUser"]
        self.name = f"{set_name}-{number}"
        self.host = f"{self.name}.{service}"
        serial = next(site.serials)
        self.address, self.netns = f"{SUBNET}.{serial}", f"pod{serial}"
        self.root, self.log = site.dir / self.netns, site.dir / f"{self.netns}.log"
        self.data = self._claim(f"data-{self.name}")
        # A Secret that changes later does not reach a running container.
        self.env = self.environment(self.container)
        self._connect()
        self._make_root()
        self.volumes = {it["name"]: self._volume(it) for it in self.spec["volumes"]} | {"data": self.data}
        lines = [self._start_line(it) for it in self.spec.get("initContainers", [])]
        lines.append(f"exec {self._start_line(self.container)}")
        with self.log.open("w") as log:
            self.process = subprocess.Popen(
                ["sh", "-ec", "\n".join(lines)], stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
        site.pods[self.name] = self
        site.publish_names()

    def execute(self, *command: str) -> str:
        """As `kubectl exec`."""
        return run(*self._enter(self.container, self.env, list(command))).strip()

    def delete(self, how: signal.Signals) -> None:
        """SIGTERM is an orderly deletion, and SIGKILL the loss of the machine."""
        if how == signal.SIGTERM:
            self.execute(*self.container["lifecycle"]["preStop"]["exec"]["command"])
        else:
            # A lost machine closes no connections.
            ip(f"link set {self.netns} down")
        self.process.send_signal(how)
        status = self.process.wait(self.spec["terminationGracePeriodSeconds"])
        assert status == 0 or how == signal.SIGKILL, f"{self.name} exits with {status}"
        ip(f"link delete {self.netns}")
        ip(f"netns delete {self.netns}")
        del self.site.pods[self.name]
        self.site.publish_names()

    def recreate(self) -> Pod:
        return Pod(self.site, self.set_name, self.number, self.zone)

    def environment(self, container: Resource) -> dict[str, str]:
        fields = {"metadata.name": self.name, "metadata.labels['topology.kubernetes.io/zone']": self.zone}
        env = {"PATH": IMAGE_PATH}
        for source in container.get("envFrom", []):
            env |= self.site.secret(source["secretRef"]["name"])
        for variable in container["env"]:
            name, source = variable["name"], variable.get("valueFrom")
            if not source:
                env[name] = expand(variable["value"], env)
            elif "fieldRef" in source:
                env[name] = fields[source["fieldRef"]["fieldPath"]]
            else:
                reference = source["secretKeyRef"]
                secret = self.site.secret(reference["name"])
                if reference["key"] in secret or not reference.get("optional"):
                    env[name] = secret[reference["key"]]
        return env

    def _connect(self) -> None:
        ip(f"netns add {self.netns}")
        ip(f"link add {self.netns} type veth peer name eth0 netns {self.netns}")
        ip(f"link set {self.netns} master pods up")
        for step in [f"address add {self.address}/24 dev eth0", "link set eth0 up", "link set lo up"]:
            ip(f"-netns {self.netns} {step}")

    def _make_root(self) -> None:
        (self.root / "etc").mkdir(parents=True)
        (self.root / "etc/hosts").touch()
        (self.root / "etc/nsswitch.conf").write_text("hosts: files\n")

    def _claim(self, name: str) -> Path:
        path = self.site.dir / name
        # A fresh file system is not quite empty.
        (path / "lost+found").mkdir(mode=0o700, parents=True, exist_ok=True)
        os.chown(path, self.user, self.user)
        return path

    def _volume(self, volume: Resource) -> Path:
        if "persistentVolumeClaim" in volume:
            return self._claim(volume["persistentVolumeClaim"]["claimName"])
        if "secret" in volume:
            files = self.site.secret(volume["secret"]["secretName"])
        elif "downwardAPI" in volume:
            fields = {f"metadata.annotations['{name}']": text for name, text in self.metadata["annotations"].items()}
            files = {it["path"]: fields[it["fieldRef"]["fieldPath"]] for it in volume["downwardAPI"]["items"]}
        else:
            files = self.site.resources["ConfigMap", volume["configMap"]["name"]]["data"]
        path = self.site.dir / f"{self.netns}-{volume['name']}"
        path.mkdir()
        for name, text in files.items():
            (path / name).write_text(text)
        return path

    def _start_line(self, container: Resource) -> str:
        env = self.environment(container)
        words = container.get("command", ["entrypoint"]) + container["args"]
        return shlex.join(self._enter(container, env, [expand(word, env) for word in words]))

    def _enter(self, container: Resource, env: dict[str, str], command: list[str]) -> list[str]:
        """The command line that runs `command` in the container."""
        mounts = {path: Path(path) for path in SYSTEM_DIRS if Path(path).exists()}
        mounts |= {"/image": self.site.dir / "image", "/etc/hosts": self.site.dir / "hosts"}
        mounts |= {it["mountPath"]: self.volumes[it["name"]] for it in container["volumeMounts"]}
        # Invariant: only the command sees these mounts, because `ip netns exec` makes a mount namespace.
        # So deleting the site's directory never reaches into them.
        steps = [["mount", "--bind", "--mkdir", str(source), f"{self.root}{at}"] for at, source in mounts.items()]
        variables = [f"{name}={value}" for name, value in env.items()]
        chroot = ["chroot", f"--userspec={self.user}:{self.user}", str(self.root)]
        steps.append(["exec", *chroot, "env", "-i", "--chdir=/data", *variables, *command])
        return ["ip", "netns", "exec", self.netns, "sh", "-ec", "\n".join(map(shlex.join, steps))]
