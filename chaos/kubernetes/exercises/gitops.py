"""Applies the Helm chart in the ways that Flux and Argo CD do, without running those tools."""

import json
from pathlib import Path
from typing import Any

import yaml

from chaos.kubernetes import lab
from chaos.kubernetes.exercises.helm import CHART, Helm
from chaos.kubernetes.exercises.installation import NAME, WAIT

PLUGIN = """
apiVersion: v1
type: postrenderer/v1
name: kustomize
version: 1.0.0
runtime: subprocess
runtimeConfig:
  platformCommand: [{command: sh, args: ["${HELM_PLUGIN_DIR}/render.sh"]}]
"""
RENDER = 'cd "$(dirname "$0")" && cat > all.yaml && kubectl kustomize'
KUSTOMIZATION = "{resources: [all.yaml], labels: [{pairs: {team: shop}}]}"
# The phase of Argo CD for each of Helm's hooks. It ignores the others.
PHASES = {
    **dict.fromkeys(("pre-install", "pre-upgrade"), "PreSync"),
    "": "Sync",
    **dict.fromkeys(("post-install", "post-upgrade"), "PostSync"),
}


class PostRendered(Helm):
    """Helm with kustomize as its post-renderer, which Flux always has."""

    form = "post-renderer"

    def _upgrade(self, more: dict[str, Any], *options: str, chart: Path = CHART) -> None:
        folder = self.home / "plugins/kustomize"
        folder.mkdir(parents=True, exist_ok=True)
        files = {"plugin.yaml": PLUGIN, "render.sh": RENDER, "kustomization.yaml": KUSTOMIZATION}
        for name, text in files.items():
            (folder / name).write_text(text, "utf-8")
        super()._upgrade(more, *options, "--post-renderer=kustomize", chart=chart)


class Synced(Helm):
    """The documented phases of Argo CD: it renders without the cluster, runs the same hooks at
    every sync, and applies the rest with kubectl."""

    form = "argo"
    prunes = False
    _applied: frozenset[str] = frozenset()

    def _upgrade(self, more: dict[str, Any], *options: str, chart: Path = CHART) -> None:
        command = "template", NAME, chart, "--namespace", self.namespace, "--values", "-"
        objects = list(yaml.safe_load_all(lab.helm(*command, stdin=self._values(more))))
        self._run_hooks(_of_phase(objects, "PreSync"))
        applied = self._apply(_of_phase(objects, "Sync"))
        if self.prunes and (left := self._applied - applied):
            self.kubectl("delete", *left)
        self._applied = applied
        if "--wait" in options:
            self.kubectl("rollout", "status", "statefulset,deployment", WAIT)
            self._run_hooks(_of_phase(objects, "PostSync"))

    def _apply(self, objects: list[Any]) -> frozenset[str]:
        listed = json.dumps({"apiVersion": "v1", "kind": "List", "items": objects})
        return frozenset(self.kubectl("apply", "-f", "-", "--output=name", stdin=listed).split())

    def _run_hooks(self, jobs: list[Any]) -> None:
        for job in jobs:
            (name,) = self._apply([job])
            self.kubectl("wait", name, "--for=condition=Complete", WAIT)
            self.kubectl("delete", name)


class Pruned(Synced):
    """The same, and it deletes what is no longer rendered."""

    form = "argo-pruning"
    prunes = True


def _of_phase(objects: list[Any], phase: str) -> list[Any]:
    def events(one: Any) -> list[str]:
        return str(one["metadata"].get("annotations", {}).get("helm.sh/hook", "")).split(",")

    return [one for one in objects if one and phase in map(PHASES.get, events(one))]
