"""The chart and the kustomize files describe the same cluster."""

import re
import shutil
from typing import Any

import pytest
import yaml

from tests.integration.deploy.rendering import ROOT, Object, Objects, no_kubectl, render
from tests.integration.helm.charts import NEEDS_HELM, chart, hooks

pytestmark = NEEDS_HELM

KUSTOMIZATION = {
    "namespace": "taskq",
    "resources": ["../base"],
    "components": [
        f"../components/{name}"
        for name in ("monitoring", "worker", "autoscaling", "backup", "webhooks")
    ],
    "images": [
        {"name": name, "newName": "taskq", "newTag": "dev"} for name in ("taskq", "taskq-client")
    ],
    "generatorOptions": {"disableNameSuffixHash": True},
}
VALUES = {
    "image": {"tag": "dev"},
    "config": {"webhooks": {"allowed_hosts": ["hooks.example.com"]}},
    "monitoring": {"enabled": True},
    "backup": {"enabled": True},
    "workers": {
        "shop": {
            "app": "shop:app",
            "queues": ["shop"],
            "files": {"shop.py": ""},
            "autoscaling": {"enabled": True},
        }
    },
}
# Fields that only the chart has, wherever they are.
OF_THE_CHART = {
    *("app.kubernetes.io/instance", "app.kubernetes.io/managed-by", "helm.sh/chart"),
    *("annotations", "imagePullPolicy", "taskq/worker", "appProtocol", "httpHeaders"),
}
# Pods without a claim do not need these.
OF_VOLUMES = {"fsGroup", "fsGroupChangePolicy"}


@pytest.fixture(scope="module")
def kustomized(tmp_path_factory: pytest.TempPathFactory) -> Objects:
    if missing := no_kubectl():
        pytest.skip(missing)
    folder = shutil.copytree(ROOT, tmp_path_factory.mktemp("both") / "k8s") / "all"
    folder.mkdir()
    (folder / "kustomization.yaml").write_text(yaml.safe_dump(KUSTOMIZATION))
    return render(folder)


def without(value: Any, fields: set[str]) -> Any:
    """Also without the hashes of kustomize and the worker's key in names."""
    if isinstance(value, dict):
        return {key: without(one, fields) for key, one in value.items() if key not in fields}
    if isinstance(value, list):
        return [without(one, fields) for one in value]
    if isinstance(value, str):
        return re.sub(
            r"^(taskq|taskq-guard|taskq-worker)-(shop|app|app-\w{10}|\w{10})$", r"\1", value
        )
    return value


def comparable(objects: list[Object]) -> dict[str, Object]:
    """Without what differs on purpose."""
    found = {}
    for whole in objects:
        kind = whole["kind"]
        one = without(whole, OF_THE_CHART | (set() if kind == "StatefulSet" else OF_VOLUMES))
        name = f"{kind}/{one['metadata']['name']}"
        match name:
            case "StatefulSet/taskq":
                # The settings come by other ways: see the next test.
                pod = one["spec"]["template"]["spec"]
                pod["volumes"] = [volume["name"] for volume in pod["volumes"]]
                own = ("TASKQ_RAFT__PEERS", "TASKQ_RAFT__SECRET", "TASKQ_URL")
                node = pod["containers"][0]
                node["env"] = [entry for entry in node["env"] if entry["name"] not in own]
            case "CronJob/taskq-backup" | "Deployment/taskq-worker":
                one = without(one, {"args"})
            case "PrometheusRule/taskq" | "ScaledObject/taskq-worker":
                # The chart limits queries and advice to its release: see test_monitoring.py.
                one = without(one, {"expr", "query", "taskq"})
            case "ConfigMap/taskq-guard":
                one = {"guard.py": one["data"]["guard.py"]}
            case "Deployment/taskq-guard":
                one = without(one, {"args", "env"})  # that of the chart also adds members
            case _ if kind in ("ConfigMap", "Secret", "Job"):
                continue
        found[name] = one
    return found


def test_both_have_the_same_objects(kustomized: Objects) -> None:
    ours, theirs = comparable(hooks(chart(VALUES), "")), comparable(kustomized.all)
    assert sorted(ours) == sorted(theirs)
    for name, one in theirs.items():
        assert ours[name] == one, name


def test_both_give_nodes_the_same_settings() -> None:
    objects = chart({})
    pod = objects.one("StatefulSet", "taskq")["spec"]["template"]
    settings = yaml.safe_load(pod["metadata"]["annotations"]["taskq/settings"])
    peers = objects.one("ConfigMap", "taskq-members")["data"]["peers"]
    settings["raft"]["peers"] = peers.split(",")
    assert settings == yaml.safe_load((ROOT / "base/taskq.yaml").read_text("utf-8"))
