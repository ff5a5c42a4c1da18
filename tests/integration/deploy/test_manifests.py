"""What is rendered: valid for many versions of Kubernetes, closed in, and of one piece."""

import functools
from typing import Any

import kubernetes_validate
import pytest
import yaml

from cluster.config import load_config
from cluster.config.load import Config
from cluster.node import HAND_OVER_SECS
from tests.integration.deploy.operator_steps import CLIENTS, TLS, secret
from tests.integration.deploy.pods import Pod
from tests.integration.deploy.rendering import ROOT, Objects, no_kubectl, render

VERSIONS = ("1.27", "1.30", "1.33", "1.37")
# Of other makers, whose schemas are not Kubernetes' own.
FOREIGN = {"ServiceMonitor", "PrometheusRule", "ScaledObject", "TriggerAuthentication"}
# To the end of preStop and of the hand-over; the rest is for the state on its way to the disk.
PRE_STOP_SECS = 8.0
SCHEMA = functools.cache(kubernetes_validate.utils.schema_contents)
TEMPLATES = ("StatefulSet", "Deployment", "CronJob")
CLOSED = {
    "allowPrivilegeEscalation": False,
    "readOnlyRootFilesystem": True,
    "capabilities": {"drop": ["ALL"]},
}


def templates(objects: Objects) -> dict[str, Any]:
    """The pod templates, by kind and name of their owner."""
    found = {}
    for kind in TEMPLATES:
        for one in objects.of(kind):
            spec = one["spec"]["jobTemplate"]["spec"] if kind == "CronJob" else one["spec"]
            found[f"{kind}/{one['metadata']['name']}"] = spec["template"]
    return found


def with_secrets(objects: Objects) -> Objects:
    """And those that the operator makes; their content is of no matter here."""
    (namespace,) = (one["metadata"]["name"] for one in objects.of("Namespace"))
    files = {"ca.pem": b"", "admin": b"a", "worker": b"w"}
    return Objects([*objects, *(secret(namespace, name, files) for name in (TLS, CLIENTS))])


def node(objects: Objects, ordinal: int = 0) -> Pod:
    objects = with_secrets(objects)
    owner = objects.one("StatefulSet", "taskq")
    namespace = owner["metadata"]["namespace"]
    return Pod(objects, owner["spec"]["template"], f"taskq-{ordinal}", namespace)


def config_of(pod: Pod, tmp_path: Any) -> Config:
    """What a node makes of its file and its environment."""
    path = tmp_path / "taskq.yaml"
    path.write_bytes(pod.files("/etc/taskq")["taskq.yaml"])
    return load_config(path, pod.environment, {})


@pytest.fixture(autouse=True)
def _schemas_are_read_once(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kubernetes_validate.utils, "schema_contents", SCHEMA)


@pytest.mark.parametrize("version", VERSIONS)
def test_every_object_is_valid(objects: Objects, version: str) -> None:
    for one in objects:
        if one["kind"] not in FOREIGN:
            kubernetes_validate.validate(one, version, strict=True)


def test_an_invalid_object_is_seen(objects: Objects) -> None:
    owner = objects.one("StatefulSet", "taskq")
    wrong = {**owner, "spec": {**owner["spec"], "podManagmentPolicy": "Parallel"}}
    with pytest.raises(kubernetes_validate.ValidationError, match="podManagmentPolicy"):
        kubernetes_validate.validate(wrong, VERSIONS[0], strict=True)


def test_every_pod_is_closed_in(objects: Objects) -> None:
    """As the `restricted` level of the Pod Security Standards, which the namespaces enforce, and
    a read-only root file system."""
    for name, template in templates(objects).items():
        pod = template["spec"]
        (container,) = pod["containers"]
        assert pod["securityContext"]["runAsNonRoot"], name
        assert pod["securityContext"]["runAsUser"] == 10001, name
        assert container["securityContext"] == CLOSED, name
        assert pod["securityContext"]["seccompProfile"] == {"type": "RuntimeDefault"}, name
        assert pod["automountServiceAccountToken"] is False, name
        assert pod["enableServiceLinks"] is False, name
        assert container["resources"]["limits"]["memory"], name
    (namespace,) = objects.of("Namespace")
    labels = namespace["metadata"]["labels"]
    assert labels["pod-security.kubernetes.io/enforce"] == "restricted"


def test_everything_is_in_the_one_namespace(objects: Objects) -> None:
    (namespace,) = objects.of("Namespace")
    for one in objects:
        if one["kind"] != "Namespace":
            assert one["metadata"]["namespace"] == namespace["metadata"]["name"]


def test_what_selects_nodes_selects_nodes(objects: Objects) -> None:
    owner = objects.one("StatefulSet", "taskq")
    labels = owner["spec"]["template"]["metadata"]["labels"].items()
    headless, clients = objects.one("Service", "taskq-peers"), objects.one("Service", "taskq")
    policy = objects.one("NetworkPolicy", "taskq")
    selectors = [
        *(headless["spec"]["selector"], clients["spec"]["selector"]),
        policy["spec"]["podSelector"]["matchLabels"],
        owner["spec"]["selector"]["matchLabels"],
    ]
    assert all(selector.items() <= labels for selector in selectors)
    for name, template in templates(objects).items():
        if not name.startswith("StatefulSet"):
            others = template["metadata"]["labels"].items()
            assert not any(selector.items() <= others for selector in selectors), name


def test_the_cluster_can_be_founded_and_found(objects: Objects) -> None:
    owner, headless = objects.one("StatefulSet", "taskq"), objects.one("Service", "taskq-peers")
    assert owner["spec"]["serviceName"] == "taskq-peers"
    assert owner["spec"]["podManagementPolicy"] == "Parallel"
    assert headless["spec"]["clusterIP"] == "None"
    assert headless["spec"]["publishNotReadyAddresses"] is True
    ports = {port["name"]: port["containerPort"] for port in _container(objects)["ports"]}
    for service in objects.of("Service"):
        for port in service["spec"]["ports"]:
            assert ports[port["targetPort"]] == port["port"]


@pytest.mark.parametrize("ordinal", [0, 2, 4])
def test_a_node_takes_its_settings(objects: Objects, ordinal: int, tmp_path: Any) -> None:
    pod = node(objects, ordinal)
    config = config_of(pod, tmp_path)
    name = f"taskq-{ordinal}"
    assert config.raft.node_id == name
    assert config.raft.advertise == f"{name}.taskq-peers:6380"
    assert config.broker.advertise == f"{name}.taskq-peers.{pod.namespace}.svc:6379"
    peers = [str(peer) for peer in config.raft.peers]
    assert peers == [f"taskq-{one}=taskq-{one}.taskq-peers:6380" for one in range(3)]
    assert config.raft.advertise == peers[ordinal].partition("=")[2] if ordinal < 3 else True
    (claim,) = pod.claims
    assert str(config.persistence.data_dir).startswith(f"{claim}/")
    served = {config.broker.port, config.raft.port, config.monitoring.prometheus_port}
    ports = {port["containerPort"] for port in pod.container["ports"]}
    assert {*served, config.api.rest_port, config.api.grpc_port} == ports


def test_there_is_room_on_the_volume_and_in_memory(objects: Objects, tmp_path: Any) -> None:
    pod = node(objects)
    persistence = config_of(pod, tmp_path).persistence
    (claim,) = objects.one("StatefulSet", "taskq")["spec"]["volumeClaimTemplates"]
    assert f"{claim['metadata']['name']}-taskq-0" in pod.claims.values()
    size = claim["spec"]["resources"]["requests"]["storage"]
    assert int(size.removesuffix("Gi")) * 2**30 > 8 * persistence.disk_reserve_bytes


def test_a_node_has_time_to_stop_and_to_start(objects: Objects) -> None:
    pod = node(objects)
    assert pod.container["lifecycle"]["preStop"]
    assert pod.spec["terminationGracePeriodSeconds"] > 2 * (PRE_STOP_SECS + HAND_OVER_SECS)
    probes = [pod.container[f"{kind}Probe"] for kind in ("startup", "liveness", "readiness")]
    assert probes[0]["periodSeconds"] * probes[0]["failureThreshold"] >= 600
    paths = [one["httpGet"]["path"] for one in probes]
    assert paths == ["/startupz", "/livez", "/readyz?exclude=disk"]


def test_one_at_a_time(objects: Objects) -> None:
    assert objects.one("PodDisruptionBudget", "taskq")["spec"]["maxUnavailable"] == 1
    assert objects.one("StatefulSet", "taskq")["spec"]["updateStrategy"]["type"] == "RollingUpdate"


def test_the_budget_covers_the_nodes_and_one_guard(objects: Objects) -> None:
    selector = objects.one("PodDisruptionBudget", "taskq")["spec"]["selector"]
    (among,) = selector["matchExpressions"]
    covered = {
        name
        for name, template in templates(objects).items()
        if selector["matchLabels"].items() <= template["metadata"]["labels"].items()
        and template["metadata"]["labels"][among["key"]] in among["values"]
    }
    assert covered == {"StatefulSet/taskq", "Deployment/taskq-guard"}
    guard = objects.one("Deployment", "taskq-guard")["spec"]
    assert (guard["replicas"], guard["strategy"]["rollingUpdate"]["maxSurge"]) == (1, 0)


def test_the_raft_port_is_for_members_only(objects: Objects) -> None:
    spec = objects.one("NetworkPolicy", "taskq")["spec"]
    assert set(spec["policyTypes"]) == {"Ingress", "Egress"}
    for rule in spec["ingress"]:
        assert rule.get("from"), "a rule without a sender lets everybody in"
        ports = {port["port"] for port in rule["ports"]}
        if "raft" in ports:
            assert ports == {"raft"}
            assert rule["from"] == [{"podSelector": spec["podSelector"]}]
    assert {"raft"} in [{port["port"] for port in rule["ports"]} for rule in spec["ingress"]]


def test_all_run_the_same_image_as_it_comes(objects: Objects) -> None:
    """Tests and exercises give one image its name."""
    found = {
        one["image"] for each in templates(objects).values() for one in each["spec"]["containers"]
    }
    assert len(found) == 1


def test_process_1_is_what_passes_signals_on(objects: Objects) -> None:
    """The image's entrypoint: a program in its place is deaf to SIGTERM."""
    for name, template in templates(objects).items():
        (container,) = template["spec"]["containers"]
        assert "command" not in container, name


OFFLINE = yaml.safe_load((ROOT / "offline.yaml").read_text("utf-8"))


@pytest.mark.parametrize("version", VERSIONS)
def test_the_pod_for_stopped_nodes_is_valid(version: str) -> None:
    kubernetes_validate.validate(OFFLINE, version, strict=True)


def test_the_pod_for_stopped_nodes_is_as_theirs(objects: Objects) -> None:
    """It leaves files that a node can write, on the volumes that there are; and no Service or
    policy takes it for a node."""
    theirs = node(objects)
    pod = Pod(Objects([]), OFFLINE, OFFLINE["metadata"]["name"], theirs.namespace)
    assert pod.spec["securityContext"] == theirs.spec["securityContext"]
    assert pod.container["securityContext"] == CLOSED
    (claim,) = objects.one("StatefulSet", "taskq")["spec"]["volumeClaimTemplates"]
    assert pod.claims == {"/var/lib/taskq": f"{claim['metadata']['name']}-taskq-0"}
    labels = [set(one.template["metadata"]["labels"].values()) for one in (pod, theirs)]
    assert labels[0].isdisjoint(labels[1])


def test_the_pod_for_stopped_nodes_runs_the_image_of_production() -> None:
    missing = no_kubectl()
    if missing:
        pytest.skip(missing)
    (container,) = OFFLINE["spec"]["containers"]
    assert container["image"] == _container(render(ROOT / "overlays/production"))["image"]


def _container(objects: Objects) -> Any:
    (found,) = objects.one("StatefulSet", "taskq")["spec"]["template"]["spec"]["containers"]
    return found
