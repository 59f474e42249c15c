"""Checks what the Helm chart renders for the values that its users commonly set. `tests/chart/run` starts it."""

import base64
import re
import subprocess
import tempfile
import unittest
from collections.abc import Iterator
from pathlib import Path

import yaml
from charts import CHART, LAST_RELEASE, Refused, parent_chart, released_chart, render
from pods import Resource

AUTH: Resource = {"auth": {"existingSecret": "mine"}}


def first(resources: list[Resource], kind: str) -> Resource:
    return next(resource for resource in resources if resource["kind"] == kind)


def stateful_set(values: Resource) -> Resource:
    return first(render(AUTH | values), "StatefulSet")


def pod_spec(workload: Resource) -> Resource:
    return workload["spec"]["template"]["spec"]


def warning(workload: Resource) -> str:
    return workload["metadata"].get("annotations", {}).get("holdfast/warning", "")


def maxmemory(workload: Resource) -> list[str]:
    config = workload["spec"]["template"]["metadata"]["annotations"]["holdfast/config"]
    return re.findall(r"^maxmemory (.*)", config, re.M)


def pod_selectors(part: object) -> Iterator[Resource]:
    if isinstance(part, list):
        for item in part:
            yield from pod_selectors(item)
    elif isinstance(part, dict):
        for key, value in part.items():
            if key in ("selector", "matchLabels") and "app.kubernetes.io/name" in value:
                yield value
            else:
                yield from pod_selectors(value)


class Memory(unittest.TestCase):
    def test_maxmemory_follows_the_limit(self) -> None:
        cases = {"2Gi": 1536, "512Mi": 384, "128Mi": 64, "1.5Gi": 1152, "1G": 715, "1e9": 715, 2**30: 768, None: 1536}
        for limit, mebibytes in cases.items():
            workload = stateful_set({"resources": {"limits": {"memory": limit}}})
            self.assertEqual((maxmemory(workload), warning(workload)), ([f"{mebibytes}mb"], ""), limit)

    def test_a_set_maxmemory_stays_and_warns_unless_it_fits(self) -> None:
        for value, fits in {"1536mb": True, "1537MB": False, "2g": False, 10**9: True, 2**31: False, 0: False}.items():
            workload = stateful_set({"config": {"maxmemory": value}})
            self.assertEqual(maxmemory(workload), [str(value)])
            self.assertEqual("does not fit" not in warning(workload), fits, value)

    def test_a_limit_that_is_too_low_or_outgrows_the_disk_warns(self) -> None:
        for limit, text in {"64Mi": "32mb does not fit", "96Mi": "48mb does not fit", "16Gi": "persistence.size"}.items():
            self.assertIn(text, warning(stateful_set({"resources": {"limits": {"memory": limit}}})))

    def test_no_request_exceeds_its_limit(self) -> None:
        low = {"cpu": "500m", "memory": "512Mi"}
        for limits, requests in [(low, low), ({"cpu": 2, "memory": "4Gi"}, {"cpu": "1", "memory": "2Gi"})]:
            container = pod_spec(stateful_set({"resources": {"limits": limits}}))["containers"][0]
            self.assertEqual(container["resources"]["requests"], requests)


class Secrets(unittest.TestCase):
    def test_two_renderings_are_equal(self) -> None:
        rest: Resource = {"tls": {"enabled": True, "existingSecret": "tls"}, "metrics": {"podMonitor": True}}
        for auth in AUTH["auth"], {"password": "secret"}:
            self.assertEqual(render(rest | {"auth": auth}), render(rest | {"auth": auth}))

    def test_a_rendering_refuses_to_generate_secrets(self) -> None:
        self.assertRaisesRegex(Refused, "auth.existingSecret or auth.password", render, {})
        self.assertRaisesRegex(Refused, "tls.existingSecret", render, AUTH | {"tls": {"enabled": True}})

    def test_the_dry_run_of_an_upgrade_leaves_them_out(self) -> None:
        self.assertNotIn("Secret", [it["kind"] for it in render({"tls": {"enabled": True}}, "--is-upgrade")])

    def test_pods_require_only_the_password_under_any_key(self) -> None:
        workload = stateful_set({"auth": AUTH["auth"] | {"existingSecretPasswordKey": "redis-password"}})
        references = [it.get("valueFrom", {}).get("secretKeyRef") for it in pod_spec(workload)["containers"][0]["env"]]
        required = [it for it in references if it and not it.get("optional")]
        self.assertEqual(required, [{"name": "mine", "key": "redis-password"}])

    def test_a_new_password_replaces_the_pods(self) -> None:
        before, after = (render({"auth": {"password": password}}) for password in ["old", "brand new"])
        self.assertEqual(base64.b64decode(first(after, "Secret")["data"]["password"]), b"brand new")
        self.assertNotEqual(first(before, "StatefulSet")["spec"], first(after, "StatefulSet")["spec"])
        self.assertNotIn("brand new", str(first(after, "StatefulSet")))


class Parents(unittest.TestCase):
    def setUp(self) -> None:
        directory = tempfile.TemporaryDirectory()
        self.addCleanup(directory.cleanup)
        self.scratch = Path(directory.name)
        self.once = parent_chart(self.scratch, {"queue": CHART})
        self.twice = parent_chart(self.scratch, {"queue": CHART, "cache": CHART})

    def released(self) -> Path:
        if subprocess.run(["git", "cat-file", "-e", LAST_RELEASE], check=False).returncode:
            self.skipTest("this checkout lacks the released commit")
        return released_chart(self.scratch)

    def test_each_copy_selects_only_its_own_pods(self) -> None:
        common = AUTH | {"metrics": {"podMonitor": True}, "networkPolicy": {"enabled": True}}
        for override in "nameOverride", "fullnameOverride":
            resources = render({name: common | {override: name} for name in ["queue", "cache"]}, chart=self.twice)
            workloads = {it["metadata"]["name"]: it["spec"] for it in resources if it["kind"] == "StatefulSet"}
            labels = {name: spec["template"]["metadata"]["labels"] for name, spec in workloads.items()}
            for spec in workloads.values():
                del spec["selector"]
            selectors = [(it["metadata"]["name"], selector) for it in resources for selector in pod_selectors(it)]
            self.assertEqual(len(selectors), 22)
            for owner, selector in selectors:
                selected = [name for name in labels if selector.items() <= labels[name].items()]
                self.assertEqual(selected, [name for name in labels if name in owner], owner)

    def test_copies_that_cannot_be_told_apart_are_refused(self) -> None:
        self.assertRaisesRegex(Refused, "nameOverride", render, {"queue": AUTH, "cache": AUTH}, chart=self.twice)
        nested = parent_chart(self.scratch, {"inner": self.once, "cache": CHART})
        values = {"inner": {"queue": AUTH}, "cache": AUTH | {"fullnameOverride": "cache"}}
        self.assertRaisesRegex(Refused, "nameOverride", render, values, chart=nested)

    def test_an_upgrade_keeps_names_selectors_and_volumes(self) -> None:
        def lasting(resources: list[Resource]) -> Resource:
            fields = ["selector", "serviceName", "podManagementPolicy", "volumeClaimTemplates"]
            return {f"{it['kind']}/{it['metadata']['name']}": [it.get("spec", {}).get(field) for field in fields]
                    for it in resources if it["kind"] != "ConfigMap"}

        released = self.released()
        aliased = parent_chart(self.scratch, {"queue": released})
        for values in AUTH, AUTH | {"fullnameOverride": "jobs"}:
            self.assertEqual(lasting(render(values, chart=released)), lasting(render(values)))
            nested = {"queue": values}
            self.assertEqual(lasting(render(nested, chart=aliased)), lasting(render(nested, chart=self.once)))

    def test_no_pod_mounts_a_file_that_an_update_changes_or_deletes(self) -> None:
        for chart in CHART, self.released():
            volumes = pod_spec(first(render(AUTH, chart=chart), "StatefulSet"))["volumes"]
            self.assertEqual([it for it in volumes if "configMap" in it], [])

    def test_the_global_registry_and_pull_secrets_apply(self) -> None:
        shared = {"imageRegistry": "mirror.example", "imagePullSecrets": ["a", {"name": "b"}]}
        for repository, image in {"team/holdfast": "mirror.example/team/holdfast:1", "own:5000/x": "own:5000/x:1"}.items():
            values = AUTH | {"image": {"repository": repository, "tag": "1", "pullSecrets": ["b", "c"]},
                             "restore": {"url": "s3://bucket/old"}}
            workload = first(render({"global": shared, "queue": values}, chart=self.once), "StatefulSet")
            pod = pod_spec(workload)
            self.assertEqual([it["image"] for it in pod["initContainers"] + pod["containers"]], [image, image])
            self.assertEqual(pod["imagePullSecrets"], [{"name": name} for name in "abc"])
            self.assertEqual("global.imageRegistry" in warning(workload), "mirror" not in image)

    def test_global_pull_secrets_need_not_be_a_list(self) -> None:
        one = [{"name": "a"}]
        for given, wanted in [("a", one), ({"name": "a"}, one), ({"enabled": False}, None), ("", None), (None, None)]:
            resources = render({"global": {"imagePullSecrets": given}, "queue": AUTH}, chart=self.once)
            self.assertEqual(pod_spec(first(resources, "StatefulSet")).get("imagePullSecrets"), wanted, given)


class Placement(unittest.TestCase):
    def test_clients_stay_in_their_zone_only_on_request(self) -> None:
        for values, wanted in [({}, None), ({"trafficDistribution": "PreferClose"}, "PreferClose")]:
            service = first(render(AUTH | {"preferredZone": "a", "service": values}), "Service")
            self.assertEqual(service["spec"].get("trafficDistribution"), wanted)

    def test_only_the_second_service_keeps_a_client_at_one_pod(self) -> None:
        values = {"fullnameOverride": "x" * 60, "service": {"type": "LoadBalancer", "annotations": {"address": "mine"}}}
        manifest = list(yaml.safe_load_all(Path("server/packaging/kubernetes/holdfast.yaml").read_text()))
        for resources, name in (render(AUTH | values), "x" * 52), (manifest, "holdfast"):
            services = {it["metadata"]["name"]: it for it in resources if it["kind"] == "Service"}
            usual, sticky = services[name]["spec"], services[f"{name}-sticky"]["spec"]
            self.assertNotIn("sessionAffinity", usual)
            # A second load balancer would cost money, and could claim the address of the first.
            self.assertNotIn("annotations", services[f"{name}-sticky"]["metadata"])
            self.assertEqual(sticky, {"selector": usual["selector"], "ports": usual["ports"], "sessionAffinity": "ClientIP",
                                      "sessionAffinityConfig": {"clientIP": {"timeoutSeconds": 86400}}})

    def test_affinity_adds_to_the_spread(self) -> None:
        required = "requiredDuringSchedulingIgnoredDuringExecution"
        nodes = {required: {"nodeSelectorTerms": [{"matchExpressions": [{"key": "ssd", "operator": "Exists"}]}]}}
        values = {"affinity": {"nodeAffinity": nodes, "podAntiAffinity": {required: [{"topologyKey": "rack"}]}}}
        affinity = pod_spec(stateful_set(values))["affinity"]
        self.assertEqual(affinity["nodeAffinity"], nodes)
        keys = [term["topologyKey"] for term in affinity["podAntiAffinity"][required]]
        self.assertEqual(keys, ["rack", "kubernetes.io/hostname"])

    def test_the_network_policy_opens_the_raft_port_only_to_members(self) -> None:
        self.assertNotIn("NetworkPolicy", [it["kind"] for it in render(AUTH)])
        labelled = [{"podSelector": {"matchLabels": {"shop-holdfast-client": "true"}}}]
        for external, sources in {True: None, False: labelled}.items():
            policy = first(render(AUTH | {"networkPolicy": {"enabled": True, "allowExternal": external}}), "NetworkPolicy")
            members, clients = policy["spec"]["ingress"]
            self.assertEqual(members, {"from": [{"podSelector": policy["spec"]["podSelector"]}]})
            self.assertEqual((clients["ports"], clients.get("from")), ([{"port": 6379}, {"port": 9121}], sources))


if __name__ == "__main__":
    unittest.main()
