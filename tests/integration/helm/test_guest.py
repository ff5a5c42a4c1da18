"""The chart inside another one, and on a platform with rules of its own."""

import shutil
from collections import Counter

import pytest
import yaml

from tests.integration.deploy.rendering import RenderFailed
from tests.integration.helm.charts import CHART, NEEDS_HELM, PRODUCTION, chart, pods

pytestmark = NEEDS_HELM

ALL = {**PRODUCTION, "backup": {"enabled": True}}
PARTS = ("guard", "jobs", "backup", "workerDefaults")


@pytest.fixture(scope="module")
def umbrella(tmp_path_factory):
    root = tmp_path_factory.mktemp("shop")
    shutil.copytree(CHART, root / "charts/taskq")
    parts = [
        {"name": "taskq", "version": ">=0.0.0-0", "alias": one, "condition": f"{one}.enabled"}
        for one in ("mail", "video")
    ]
    about = {"apiVersion": "v2", "name": "shop", "version": "1.0.0", "dependencies": parts}
    (root / "Chart.yaml").write_text(yaml.safe_dump(about))
    return lambda values: chart(values, "shop", folder=root)


def test_two_aliases_share_no_name_and_no_pod(umbrella):
    objects = umbrella({"mail": ALL, "video": ALL | {"nameOverride": "video"}})
    assert max(Counter((one["kind"], one["metadata"]["name"]) for one in objects).values()) == 1
    for one in (*objects.of("Service"), *objects.of("Deployment"), *objects.of("StatefulSet")):
        selector = one["spec"]["selector"].get("matchLabels", one["spec"]["selector"]).items()
        (name,) = (
            n for n, pod in pods(objects).items() if selector <= pod["metadata"]["labels"].items()
        )
        assert ("video" in name) == ("video" in one["metadata"]["name"])


@pytest.mark.parametrize("values", [{}, {"video": {"fullnameOverride": "video"}}])
def test_two_aliases_that_would_mix_are_refused(umbrella, values):
    with pytest.raises(RenderFailed, match="Set nameOverride"):
        umbrella(values)


def test_one_alias_keeps_the_name_and_selector_of_version_0_3(umbrella):
    nodes = umbrella({"video": {"enabled": False}}).one("StatefulSet", "shop-taskq")
    assert sorted(nodes["spec"]["selector"]["matchLabels"].values()) == ["node", "shop", "taskq"]


@pytest.mark.parametrize("wanted", [False, True])
def test_global_values_count_on_request(wanted):
    common = {"imageRegistry": "mirror:5000/a", "imagePullSecrets": ["a", {"name": "b"}]}
    values = {"global": common | {"storageClass": "fast"}, "useGlobal": wanted}
    objects = chart(ALL | values | {"image": {"repository": "example.com/b/taskq", "tag": "1"}})
    for pod in (one["spec"] for one in pods(objects).values()):
        images = {one["image"] for one in pod["containers"] + pod.get("initContainers", [])}
        assert images == {f"{'mirror:5000/a' if wanted else 'example.com'}/b/taskq:1"}
        assert pod.get("imagePullSecrets", []) == [{"name": "a"}, {"name": "b"}] * wanted
    claims = objects.one("StatefulSet", "taskq")["spec"]["volumeClaimTemplates"]
    classes = [
        one["spec"].get("storageClassName") for one in claims + objects.of("PersistentVolumeClaim")
    ]
    assert classes == ["fast" if wanted else None] * 2


def test_every_pod_can_be_patched_and_limited():
    added = [{"name": "added", "image": "added"}]
    template = {
        "metadata": {"annotations": {"a": "b"}},
        "spec": {"containers": added, "initContainers": added},
    }
    own = {"podTemplate": template, "resources": {"limits": {"cpu": "1"}}}
    values = ALL | own | {part: ALL.get(part, {}) | own for part in PARTS}
    for name, pod in pods(chart(values)).items():
        first, *others = pod["spec"]["containers"]
        assert others == pod["spec"]["initContainers"][:1] == added, name
        assert (first["resources"]["limits"]["cpu"], pod["metadata"]["annotations"]["a"]) == (
            "1",
            "b",
        )


def test_a_patch_changes_only_what_it_names():
    variable = {"name": "POD_NAMESPACE", "value": "fixed"}
    own = {"name": "taskq", "env": [variable], "securityContext": {"readOnlyRootFilesystem": False}}
    own["volumeMounts"] = [{"name": "data", "mountPath": "/again"}]
    own["resources"] = {"limits": {"memory": None}}
    wanted, patched = (
        pods(chart(values))["StatefulSet/taskq"]
        for values in ({}, {"podTemplate": {"spec": {"containers": [own]}}})
    )
    (node,) = wanted["spec"]["containers"]
    node["env"][0] = variable
    node["securityContext"] |= own["securityContext"]
    node["volumeMounts"] += own["volumeMounts"]
    assert patched == wanted


def test_a_worker_gets_the_common_patch_and_its_own():
    def adding(name):
        return {"app": "a:b", "podTemplate": {"spec": {"containers": [{"name": name}]}}}

    objects = chart({"workerDefaults": adding("proxy"), "workers": {"a": adding("logs")}})
    containers = pods(objects)["Deployment/taskq-worker-a"]["spec"]["containers"]
    assert [one["name"] for one in containers] == ["worker", "proxy", "logs"]


def test_values_without_a_guard_give_it_its_resources():
    assert chart({"guard": None}).of("Deployment") == chart({}).of("Deployment")


def test_claims_have_labels_ports_a_protocol_and_the_guard_a_switch():
    objects = chart({"guard": {"enabled": False}, "persistence": {"labels": {"team": "shop"}}})
    (claim,) = objects.one("StatefulSet", "taskq")["spec"]["volumeClaimTemplates"]
    assert claim["metadata"]["labels"] == {"team": "shop"}
    assert "guard" not in str([one["metadata"] for one in objects])
    assert all(
        port["appProtocol"] for one in chart({}).of("Service") for port in one["spec"]["ports"]
    )
