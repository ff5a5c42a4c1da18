"""Renders an overlay with `kubectl kustomize`, and returns its objects."""

import base64
import re
import shutil
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import yaml

ROOT = Path(__file__).parents[3] / "deploy/k8s"
# The minor version of the oldest Kubernetes that deploy/k8s/README.md supports.
KUBECTL_MINOR_MIN = 27
RENDER_SECS = 30

Object = dict[str, Any]


class RenderFailed(Exception):
    """An overlay cannot be rendered. The message is that of kubectl."""


class Objects:
    """Kubernetes objects, each as the mapping that its YAML describes."""

    def __init__(self, objects: list[Object]) -> None:
        self.all = objects

    def __iter__(self) -> Iterator[Object]:
        return iter(self.all)

    def of(self, kind: str) -> list[Object]:
        """Returns all objects of this kind."""
        return [candidate for candidate in self.all if candidate["kind"] == kind]

    def one(self, kind: str, name: str) -> Object:
        """Returns the object of this kind and name. Raises LookupError if there is none."""
        for candidate in self.of(kind):
            if candidate["metadata"]["name"] == name:
                return candidate
        raise LookupError(f"there is no {kind} {name}")

    def data(self, kind: str, name: str) -> dict[str, bytes]:
        """Returns the files of a ConfigMap or a Secret by their names. Raises LookupError."""
        source = self.one(kind, name)
        files = {key: text.encode() for key, text in (source.get("stringData") or {}).items()}
        for key, text in (source.get("data") or {}).items():
            files[key] = base64.b64decode(text) if kind == "Secret" else text.encode()
        return files


def no_kubectl() -> str:
    """Returns the reason why this machine cannot render overlays, or "" if it can."""
    if shutil.which("kubectl") is None:
        return "there is no kubectl (Debian: kubernetes-client)"
    command = ["kubectl", "version", "--client"]
    result = subprocess.run(
        command, check=False, capture_output=True, text=True, timeout=RENDER_SECS
    )
    match = re.search(r"v1\.(\d+)|Minor:\"(\d+)", result.stdout)
    if match is None:
        return f"kubectl does not say its version: {result.stdout}{result.stderr}"
    minor = int(match[1] or match[2])
    if minor < KUBECTL_MINOR_MIN:
        return f"this is kubectl 1.{minor}: 1.{KUBECTL_MINOR_MIN} or later is needed"
    return ""


def render(folder: Path) -> Objects:
    """Returns the objects of the kustomization in `folder`. Raises RenderFailed."""
    result = subprocess.run(
        ["kubectl", "kustomize", str(folder)],
        check=False,
        capture_output=True,
        text=True,
        timeout=RENDER_SECS,
    )
    # A deprecation warning counts as a failure, because a later version will refuse the overlay.
    if result.returncode or result.stderr:
        raise RenderFailed(f"{folder}: {result.stderr.strip()}")
    return Objects([document for document in yaml.safe_load_all(result.stdout) if document])


def overlays() -> list[Path]:
    """Returns the folders of all overlays."""
    return sorted(path.parent for path in ROOT.glob("overlays/*/kustomization.yaml"))
