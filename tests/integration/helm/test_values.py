"""Wrong values are refused by name, and right ones reach the nodes."""

import os
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from cluster.config import load_config
from deploy.k8s.chart.files import members
from deploy.k8s.values_schema import values_file
from taskq.client.network.credential import hash_of
from taskq.limits import WEIGHT_MAX
from tests.integration.deploy.rendering import RenderFailed
from tests.integration.helm.charts import CHART, NEEDS_HELM, PRODUCTION, chart, pods

pytestmark = NEEDS_HELM

KEY = "tq_0123456789abcdef"


def test_all_misspelt_values_are_named() -> None:
    values = """
        replica: 5
        tls: {enbled: true, issuerRef: {nmae: ca}}
        config: {broker: {max_conections: 1}, raft: {peers: []}, webhooks: {secret: x}}
        keys: {clients: {shop: {role: producer, queus: x}}}
        workers: {mail: {autoscaling: {maxReplica: 3}}}
        resources: {limit: {}}
        restore: {from: /backups}
        s3: {endpoint: 'minio:9000'}
    """
    with pytest.raises(RenderFailed) as refused:
        chart(yaml.safe_load(values))
    names = "replica enbled nmae max_conections peers secret queus maxReplica limit from endpoint"
    assert [name for name in names.split() if name not in str(refused.value)] == []


@pytest.mark.parametrize(
    ("values", "said"),
    [
        ("tls: {enabled: true}", "either tls.existingSecret or tls.issuerRef"),
        ("tls: {existingSecret: a}", "require tls.enabled"),
        ("backup: {to: 's3://a/'}", "requires backup.enabled"),
        ("keys: {clients: {shop: {role: viewer}}}", "keys.clients.shop requires keys.enabled"),
        ("keys: {enabled: true, clients: {admin: null}}", "keys.clients.admin must"),
        ("{restore: {from: 's3://a/'}, guard: {enabled: false}}", "requires guard.enabled"),
        ("image: {tag: 20261226}", "--set-string"),
        ("workers: {Mail_Out: {app: 'a:b'}}", "Mail_Out: the name must have up to 63 lowercase"),
        ("keys: {enabled: true, clients: {a b: {role: viewer}}}", "a b: the name must"),
        ("workers: {a: {}}", "workers.a.app is required"),
        ("{keys: {enabled: true}, workers: {a: {app: 'a:b', key: x}}}", "workers.a.key"),
        ("workers: {a: {app: 'a:b', autoscaling: {enabled: true}}}", "requires workers.a.queues"),
        ("workers: {a: {app: 'a:b', queues: [b=3, c]}}", "write every queue once, as NAME=WEIGHT"),
        ("workers: {a: {app: 'a:b', queues: [b=3, b=1]}}", "write every queue once"),
        ("workers: {a: {app: 'a:b', queues: [b=0]}}", "queues"),
        (f"workers: {{a: {{app: 'a:b', queues: [b={WEIGHT_MAX + 1}]}}}}", "queues"),
        ("monitoring: {enabled: true, rules: {disabled: [Nope]}}", "no alert Nope"),
    ],
)
def test_values_that_would_have_no_effect_are_refused(values: str, said: str) -> None:
    with pytest.raises(RenderFailed, match=said):
        chart(yaml.safe_load(values))


@pytest.mark.parametrize("service_type", ["NodePort", "LoadBalancer"])
def test_a_service_for_outside_clients_needs_keys_or_a_chosen_host(service_type: str) -> None:
    exposed = {"service": {"type": service_type}}
    with pytest.raises(RenderFailed, match=r"keys\.enabled.*config\.broker\.host"):
        chart(exposed)
    for remedy in ({"keys": {"enabled": True}}, {"config": {"broker": {"host": "::"}}}):
        assert chart(exposed | remedy).one("Service", "taskq")["spec"]["type"] == service_type


def nulled_values(depth: int) -> dict[str, Any]:
    """Returns values that have null for everything at this depth, and turn on some features."""

    def nulled(value: Any, left: int) -> Any:
        if not isinstance(value, dict) or left < 0:
            return None
        return {key: nulled(one, left - 1) for key, one in value.items()}

    values = nulled(values_file(), depth) | {"workers": {"a": {"app": "a:b"}}}
    for feature in ("backup", "monitoring"):
        values[feature] = (values[feature] or {}) | {"enabled": True}
    return values


def coalesced(defaults: dict[str, Any], values: dict[str, Any]) -> dict[str, Any]:
    """Merges values into defaults as Helm does. A null deletes its default."""
    merged = defaults | values
    for key, value in values.items():
        if value is None and key in defaults:
            del merged[key]
        elif isinstance(value, dict) and isinstance(defaults.get(key), dict):
            merged[key] = coalesced(defaults[key], value)
    return merged


@pytest.mark.parametrize("depth", [0, 1, 2])
def test_reused_values_with_nulls_give_the_same_pods(depth: int, tmp_path: Path) -> None:
    values = nulled_values(depth)
    # With `--reuse-values`, Helm replaces the chart's defaults with the values of the last release.
    reused_chart = shutil.copytree(CHART, tmp_path / "chart")
    (reused_chart / "values.yaml").write_text(yaml.safe_dump(coalesced(values_file(), values)))
    assert pods(chart(values, folder=reused_chart)) == pods(chart(values))


def test_weights_reach_the_worker_but_not_the_query_of_its_autoscaler() -> None:
    queues = [f"mail={WEIGHT_MAX}", "shop.news=1"]
    worker = {"app": "a:b", "queues": queues, "autoscaling": {"enabled": True}}
    objects = chart({"workers": {"a": worker}, "monitoring": {"enabled": True}})
    (container,) = pods(objects)["Deployment/taskq-worker-a"]["spec"]["containers"]
    (trigger,) = objects.one("ScaledObject", "taskq-worker-a")["spec"]["triggers"]
    assert container["args"][-2:] == [f"--queue={queue}" for queue in queues]
    assert 'queue=~"mail|shop[.]news"' in trigger["metadata"]["query"]


@pytest.mark.parametrize("depth", [0, 1, 2])
def test_every_value_may_be_null(depth: int) -> None:
    values = nulled_values(depth)
    objects = chart(values)
    nodes = objects.one("StatefulSet", "taskq")["spec"]
    assert nodes["replicas"] == 3
    assert "runAsUser" not in nodes["template"]["spec"]["securityContext"]
    assert objects.one("CronJob", "taskq-backup")["spec"]["schedule"] == "17 2 * * *"


def test_null_removes_what_helm_has_no_default_for() -> None:
    worker = """
        app: a:b
        image:
        nodeSelector: {disk: null}
        resources: {limits: {memory: null}, requests: null}
        podSecurityContext: {runAsUser: null}
    """
    objects = chart(
        {
            "config": {"broker": None},
            "podLabels": {"team": None},
            "workerDefaults": {"nodeSelector": {"disk": "ssd"}},
            "workers": {"a": yaml.safe_load(worker)},
        }
    )
    pod = pods(objects)["Deployment/taskq-worker-a"]["spec"]
    assert pod["containers"][0]["resources"] == {"limits": {}}
    assert "nodeSelector" not in pod
    assert pod["securityContext"].get("runAsUser") is None
    node = pods(objects)["StatefulSet/taskq"]["metadata"]
    assert "team" not in node["labels"]
    assert yaml.safe_load(node["annotations"]["taskq/settings"])["broker"] == {"host": "::"}


def test_the_log_that_helm_shows_points_to_that_of_the_restore(tmp_path: Path) -> None:
    pod = pods(chart({"restore": {"from": "s3://a/"}}))["Job/taskq-await-members"]
    done = run(pod["spec"]["containers"][0]["args"], tmp_path, {"taskq": 'echo "$@"'})
    hint, command = done.stdout.splitlines()
    assert hint.endswith("kubectl -n taskq logs taskq-0 -c restore")
    assert command.startswith("cluster resize 3")


def test_a_null_in_a_worker_selects_the_value_of_worker_defaults() -> None:
    defaults = {"app": "a:b", "replicas": 5, "image": {"repository": "shop", "tag": "v1"}}
    worker = {"app": None, "replicas": None, "image": {"tag": None}}
    objects = chart({"workerDefaults": defaults, "workers": {"a": worker}})
    deployment = objects.one("Deployment", "taskq-worker-a")["spec"]
    assert deployment["replicas"] == 5
    assert deployment["template"]["spec"]["containers"][0]["image"] == "shop:v1"


def test_a_worker_can_set_a_default_to_zero_or_false() -> None:
    objects = chart(
        {
            "workerDefaults": {"app": "a:b", "autoscaling": {"enabled": True}},
            "workers": {"a": {"replicas": 0, "autoscaling": {"enabled": False}}, "b": None},
        }
    )
    assert objects.one("Deployment", "taskq-worker-a")["spec"]["replicas"] == 0
    assert len(objects.of("Deployment")) == 2


def run(args: list[str], home: Path, programs: dict[str, str], **env: str) -> Any:
    """Runs a container's script with its folders in `home`, and shell scripts as its programs."""
    for name, script in programs.items():
        (home / name).write_text(f"#!/bin/sh\n{script}\n")
        (home / name).chmod(0o755)
    moved = [one.replace("/tmp/", f"{home}/").replace("/etc/taskq-keys", str(home)) for one in args]
    env["PATH"] = f"{home}:{os.environ['PATH']}"
    return subprocess.run(moved, env=env, capture_output=True, text=True, timeout=20)


def start_node(values: dict[str, Any], home: Path, keys: dict[str, str]) -> Any:
    for name, key in keys.items():
        (home / name).write_text(key)
    (node,) = pods(chart(values))["StatefulSet/taskq"]["spec"]["containers"]
    return run(node["args"], home, {"tq-broker": "env | grep ^TASKQ_"})


def test_a_node_accepts_generated_existing_and_hashed_keys(tmp_path: Path) -> None:
    clients = {
        "shop": {"role": "producer", "queues": "shop.[ab]*", "existingSecret": "shop"},
        "007": {"role": "viewer", "hash": hash_of("elsewhere")},
        "worker": None,
    }
    values = {"keys": {"enabled": True, "clients": clients}}
    done = start_node(values, tmp_path, {"admin": KEY, "shop": f"{KEY}2\r\n"})
    auth = load_config(None, dict(one.split("=", 1) for one in done.stdout.splitlines()), {}).auth
    assert auth.enabled
    assert [(one.name, one.role, one.queues, one.hash) for one in auth.api_keys] == [
        ("007", "viewer", "*", hash_of("elsewhere")),
        ("admin", "admin", "*", hash_of(KEY)),
        ("shop", "producer", "shop.[ab]*", hash_of(f"{KEY}2")),
    ]


def test_a_node_does_not_start_with_an_empty_key(tmp_path: Path) -> None:
    done = start_node(PRODUCTION, tmp_path, {"admin": KEY, "worker": KEY, "shop": "\n"})
    assert (done.returncode, done.stdout) == (1, "")
    assert "keys.clients.shop" in done.stderr


def test_the_hook_runs_before_secrets_and_nodes_exist(tmp_path: Path) -> None:
    (job,) = pods(chart(PRODUCTION))["Job/taskq-remove-members"]["spec"]["containers"]
    taskq = 'echo "$TASKQ_CA_FILE$TASKQ_API_KEY$*"; [ "$1" = cluster ]'
    done = run(
        job["args"], tmp_path, {"taskq": taskq}, **{one["name"]: one["value"] for one in job["env"]}
    )
    assert done.returncode == 0
    assert done.stdout.splitlines() == [
        f"maps set {members.MAP} {members.KEY} 3 --ttl 24h",
        "cluster resize 3 --name taskq --only-remove --timeout 240s",
    ]


def test_a_refused_shrink_holds_back_no_later_growth(tmp_path: Path) -> None:
    (job,) = pods(chart(PRODUCTION))["Job/taskq-remove-members"]["spec"]["containers"]
    done = run(job["args"], tmp_path, {"taskq": f'echo "$*" >{tmp_path}/last; [ "$1" = maps ]'})
    assert done.returncode == 1
    assert (tmp_path / "last").read_text() == f"maps set {members.MAP} {members.KEY} 0 --ttl 24h\n"


def test_workers_preload_only_if_asked() -> None:
    workers = {"a": {"app": "a:b", "preload": True}, "b": {"app": "a:b"}}
    found = pods(chart({"workers": workers}))
    for name, is_preloaded in ("a", True), ("b", False):
        (worker,) = found[f"Deployment/taskq-worker-{name}"]["spec"]["containers"]
        assert ("--preload" in worker["args"]) == is_preloaded


def test_helm_finds_nothing_to_complain_of() -> None:
    done = subprocess.run(["helm", "lint", "--strict", CHART], capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr


def test_the_full_name_works_in_another_cluster_domain() -> None:
    tls = {"enabled": True, "issuerRef": {"name": "ca"}}
    objects = chart({"clusterDomain": "k8s.example.com", "tls": tls})
    name = "taskq.taskq.svc.k8s.example.com"
    assert name in objects.one("Certificate", "taskq")["spec"]["dnsNames"]
    settings = pods(objects)["StatefulSet/taskq"]["metadata"]["annotations"]["taskq/settings"]
    assert yaml.safe_load(settings)["api"]["host_names"] == [name]
    assert "cluster.local" not in str(objects.all)
