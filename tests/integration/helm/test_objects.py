"""What the chart renders is valid and closed in, under any name."""

import functools
import re
from typing import Any

import kubernetes_validate
import pytest

from tests.integration.helm.charts import NEEDS_HELM, PRODUCTION, chart, hooks, pods

pytestmark = NEEDS_HELM

# test_operators.py validates these.
FOREIGN = {"ServiceMonitor", "PrometheusRule", "ScaledObject", "Certificate"}
# The longest names that Helm allows, which differ only in their last character.
LONG = [f"7.{'x' * 50}{last}" for last in "ab"]
WITH_CLAIM = {**PRODUCTION, "backup": {"enabled": True}}


def test_every_object_is_valid(monkeypatch: pytest.MonkeyPatch) -> None:
    utils = kubernetes_validate.utils
    monkeypatch.setattr(utils, "schema_contents", functools.cache(utils.schema_contents))
    for one in [*chart(PRODUCTION), *chart(WITH_CLAIM, LONG[0], "123").of("Job")]:
        if one["kind"] not in FOREIGN:
            kubernetes_validate.validate(one, "1.27", strict=True)


def test_every_pod_is_restricted_and_can_be_pulled_and_placed() -> None:
    placing: dict[str, Any] = {"nodeSelector": {"pool": "a"}, "tolerations": [{"key": "pool"}]}
    secrets = [{"name": "registry"}]
    values = {**WITH_CLAIM, **placing, "workerDefaults": placing, "imagePullSecrets": secrets}
    for name, template in pods(chart(values)).items():
        pod = template["spec"]
        assert pod["imagePullSecrets"] == secrets, name
        assert {key: pod[key] for key in placing} == placing, name
        assert pod["securityContext"]["runAsNonRoot"], name
        assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}, name
        assert pod["automountServiceAccountToken"] is False, name
        volumes = {"data", *(one["name"] for one in pod["volumes"])}
        for one in [*pod["containers"], *pod.get("initContainers", ())]:
            assert one["securityContext"]["allowPrivilegeEscalation"] is False, name
            assert one["securityContext"]["capabilities"] == {"drop": ["ALL"]}, name
            assert {mount["name"] for mount in one["volumeMounts"]} <= volumes, name


def test_only_nodes_get_the_private_key() -> None:
    for name, template in pods(chart(PRODUCTION)).items():
        secrets = [one["secret"] for one in template["spec"]["volumes"] if "secret" in one]
        whole = [one for one in secrets if one["secretName"] == "taskq-tls" and "items" not in one]
        assert bool(whole) == (name == "StatefulSet/taskq"), name


def test_long_names_are_valid_and_stay_apart() -> None:
    # Kubernetes and KEDA derive longer names and labels from these.
    longest = {"StatefulSet": 52, "CronJob": 52, "ScaledObject": 54}
    first, second = (
        {(one["kind"], one["metadata"]["name"]) for one in chart(WITH_CLAIM, release, "123")}
        for release in LONG
    )
    assert not first & second
    for kind, name in first:
        assert re.fullmatch("[a-z][-a-z0-9]*[a-z0-9]", name)
        assert len(name) <= longest.get(kind, 63), name


def test_a_release_selects_only_its_own_pods() -> None:
    def selectors(value: Any) -> list[dict[str, str]]:
        if isinstance(value, dict) and "app.kubernetes.io/name" in value:
            return [value]
        inner = value.values() if isinstance(value, dict) else value
        return (
            [s for one in inner for s in selectors(one)] if isinstance(value, dict | list) else []
        )

    found = selectors([one.get("spec") for one in chart(WITH_CLAIM, LONG[0], "123")])
    assert {one["app.kubernetes.io/instance"] for one in found} == {LONG[0]}


def test_replicas_restart_no_node_and_no_worker() -> None:
    three, five = (pods(chart({**PRODUCTION, "replicas": count})) for count in (3, 5))
    lasting = [name for name in three if not name.startswith(("Job/", "Deployment/taskq-guard"))]
    assert "StatefulSet/taskq" in lasting
    assert [three[name] for name in lasting] == [five[name] for name in lasting]


def test_members_go_before_their_pods_and_come_without_a_job() -> None:
    objects = chart({"replicas": 5})
    assert objects.of("Job") == hooks(objects, "pre-upgrade") == hooks(objects, "pre-rollback")
    (guard,) = pods(objects)["Deployment/taskq-guard"]["spec"]["containers"]
    assert guard["args"][-2:] == ["taskq", "5"]


def test_a_single_node_is_never_evicted() -> None:
    objects = chart({"replicas": 1})
    assert objects.one("PodDisruptionBudget", "taskq")["spec"]["maxUnavailable"] == 0
    assert "guard" not in str(objects.one("PodDisruptionBudget", "taskq")["spec"])
    assert "readinessProbe" not in str(objects.one("Deployment", "taskq-guard"))


def test_nodes_connect_elsewhere_only_if_they_have_to() -> None:
    def egress(values: dict[str, Any]) -> list[Any]:
        return list(chart(values).one("NetworkPolicy", "taskq")["spec"]["egress"])

    assert {} not in egress({})
    assert {} in egress(PRODUCTION)
    own = {"ports": [{"port": 443}]}
    assert egress({**PRODUCTION, "networkPolicy": {"extraEgress": [own]}}) == [*egress({}), own]


def test_existing_secrets_make_the_output_the_same_each_time() -> None:
    """As `helm template` and Argo CD need it."""
    clients = {name: {"existingSecret": "mine"} for name in ("admin", "worker")}
    values = {"raftSecret": {"existingSecret": "mine"}}
    assert not chart({**values, "keys": {"enabled": True, "clients": clients}}).of("Secret")


def test_generated_secrets_outlive_the_release() -> None:
    secrets = chart({"keys": {"enabled": True}}).of("Secret")
    policies = [one["metadata"]["annotations"]["helm.sh/resource-policy"] for one in secrets]
    assert policies == ["keep", "keep"]
    assert all(one["immutable"] for one in secrets), "a second rendering must not replace them"


def test_argo_cd_prunes_neither_backups_nor_secrets() -> None:
    objects = chart(WITH_CLAIM)
    for kind, name in ("PersistentVolumeClaim", "taskq-backups"), ("Secret", "taskq-clients"):
        annotations = objects.one(kind, name)["metadata"]["annotations"]
        assert "Prune=false" in annotations["argocd.argoproj.io/sync-options"]
