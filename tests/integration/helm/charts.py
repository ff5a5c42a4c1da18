"""Renders the Helm chart with `helm template`, and returns its objects."""

import functools
import json
import shutil
import subprocess
from pathlib import Path
from typing import Any

import pytest
import yaml

from tests.integration.deploy.rendering import RENDER_SECS, ROOT, Object, Objects, RenderFailed

CHART = ROOT / "chart"
NEEDS_HELM = [
    pytest.mark.slow,
    pytest.mark.skipif(
        shutil.which("helm") is None, reason="there is no helm (conda-forge: kubernetes-helm)"
    ),
]
PRODUCTION: dict[str, Any] = yaml.safe_load("""
antiAffinity: required
tls: {enabled: true, issuerRef: {name: taskq-ca, kind: Issuer}, extraDnsNames: [tasks.example.com]}
keys:
  enabled: true
  clients:
    shop: {role: producer, queues: "shop.*", existingSecret: shop, existingSecretKey: taskq}
workers:
  mail: {app: "shop:app", queues: [mail, shop.news], autoscaling: {enabled: true, minReplicas: 0}}
  images-of-the-shop: {app: "shop:app", files: {shop.py: import taskq}}
monitoring: {enabled: true, labels: {release: stack}}
backup: {enabled: true, to: "s3://backups/taskq"}
restore: {from: "s3://backups/old/"}
s3: {existingSecret: s3, endpoint: "https://s3.example.com"}
serviceAccount: {create: true}
""")


def chart(
    values: dict[str, Any], release: str = "taskq", namespace: str = "taskq", folder: Path = CHART
) -> Objects:
    """Renders the chart with these values, including its hooks and tests. Raises RenderFailed."""
    printed = _template(json.dumps(values), release, namespace, folder)
    return Objects([document for document in yaml.load_all(printed, yaml.CSafeLoader) if document])


@functools.cache
def _template(values: str, release: str, namespace: str, folder: Path) -> str:
    command = ["helm", "template", release, folder, "--namespace", namespace, "--values", "-"]
    result = subprocess.run(
        command, input=values, capture_output=True, text=True, timeout=RENDER_SECS
    )
    if result.returncode or result.stderr:
        raise RenderFailed(result.stderr)
    return result.stdout


def pods(objects: Objects) -> dict[str, Object]:
    """Returns the pods and the pod templates, by the kind and the name of their owner."""
    pods_by_owner = {}
    for owner in objects:
        spec = owner.get("spec", {})
        template = spec.get("jobTemplate", owner).get("spec", {}).get("template")
        if template or owner["kind"] == "Pod":
            pods_by_owner[f"{owner['kind']}/{owner['metadata']['name']}"] = template or owner
    return pods_by_owner


def hooks(objects: Objects, event: str) -> list[Object]:
    """Returns the hooks for an event. For "", returns the objects that are not hooks."""
    return [candidate for candidate in objects if event in _hook_events(candidate)]


def _hook_events(kubernetes_object: Object) -> list[str]:
    annotations = kubernetes_object["metadata"].get("annotations", {})
    return annotations.get("helm.sh/hook", "").split(",")
