"""Renders the Helm chart with `helm template`, and returns its objects."""

from __future__ import annotations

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
    """With hooks and tests. Raises RenderFailed."""
    printed = _template(json.dumps(values), release, namespace, folder)
    return Objects([one for one in yaml.load_all(printed, yaml.CSafeLoader) if one])


@functools.cache
def _template(values: str, release: str, namespace: str, folder: Path) -> str:
    command = ["helm", "template", release, folder, "--namespace", namespace, "--values", "-"]
    done = subprocess.run(
        command, input=values, capture_output=True, text=True, timeout=RENDER_SECS
    )
    if done.returncode or done.stderr:
        raise RenderFailed(done.stderr)
    return done.stdout


def pods(objects: Objects) -> dict[str, Object]:
    """The pods and templates of pods, by kind and name of their owner."""
    found = {}
    for one in objects:
        spec = one.get("spec", {})
        template = spec.get("jobTemplate", one).get("spec", {}).get("template")
        if template or one["kind"] == "Pod":
            found[f"{one['kind']}/{one['metadata']['name']}"] = template or one
    return found


def hooks(objects: Objects, event: str) -> list[Object]:
    """What Helm creates at this event. For an empty event, the objects that are no hooks."""
    return [
        one
        for one in objects
        if event in one["metadata"].get("annotations", {}).get("helm.sh/hook", "").split(",")
    ]
