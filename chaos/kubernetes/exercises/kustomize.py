"""Installs the production overlay, with a further overlay that adapts it to the test cluster."""

import json
import shutil
from collections.abc import Callable
from pathlib import Path
from typing import Any

import yaml

from chaos.kubernetes import images, lab
from chaos.kubernetes.exercises.clients import Clients
from chaos.kubernetes.exercises.installation import (
    MANIFESTS,
    NAME,
    NODES,
    WAIT,
    WRONG,
    Installation,
)
from taskq.client.network.credential import hash_of

# Their controllers are not installed, or the load takes their place.
LEFT_OUT = (
    {"group": "monitoring.coreos.com"},
    {"group": "keda.sh"},
    {"group": "rbac.authorization.k8s.io"},
    {"kind": "Deployment", "name": f"{NAME}-worker"},
    {"kind": "ConfigMap", "name": f"{NAME}-dashboard"},
)
# Five nodes must fit on fewer machines.
SHARED_MACHINES = """
apiVersion: apps/v1
kind: StatefulSet
metadata: {name: taskq}
spec:
  template:
    spec:
      affinity: null
      containers: [{name: taskq, resources: {requests: {cpu: 300m}}}]
"""
DELETE = "{$patch: delete, apiVersion: v1, kind: Any, metadata: {name: any}}"


class Kustomize(Installation):
    """Installed by `kubectl apply -k`."""

    form = "kustomize"

    def apply(self) -> None:
        self._apply(MANIFESTS, self.image)

    def install_previous(self, image: str) -> None:
        images.unpack_previous(self.home, "deploy/k8s")
        self._apply(self.home / "deploy/k8s", image)

    def apply_wrong_setting(self) -> None:
        self._apply(MANIFESTS, self.image, {WRONG: 0})

    def undo(self) -> None:
        self.kubectl("rollout", "undo", NODES)

    def resize(self, replicas: int) -> None:
        growing, self.replicas = replicas > self.replicas, replicas
        if growing:
            self.apply()
            ready = ("wait", "--for=condition=Ready", f"pod/{NAME}-0", WAIT)
            lab.until(lambda: self.kubectl(*ready), "the first pod is ready")
        self.kubectl("exec", f"{NAME}-0", "--", "taskq", "cluster", "resize", str(replicas))
        if not growing:
            self.apply()

    def restore(self, clients: Clients, lose: Callable[[], None]) -> None:
        backup = self.home / "tasks.backup"
        clients.run("taskq", "backup", "create", backup)
        lose()
        # One pod for a moment, which creates the first claim.
        self.replicas = 1
        self.apply()
        bound = "--for=jsonpath={.status.phase}=Bound"
        lab.until(lambda: self.kubectl("wait", bound, f"pvc/data-{NAME}-0"), "the first claim")
        self.kubectl("scale", NODES, "--replicas=0")
        self.kubectl("wait", "--for=delete", f"pod/{NAME}-0", WAIT)
        self._restore_offline(backup)
        self.resize(3)

    def _restore_offline(self, backup: Path) -> None:
        pod = yaml.safe_load((MANIFESTS / "offline.yaml").read_text("utf-8"))
        pod["spec"]["containers"][0]["image"] = self.image
        name = pod["metadata"]["name"]
        self.kubectl("apply", "-f", "-", stdin=json.dumps(pod))
        self.kubectl("wait", "--for=condition=Ready", f"pod/{name}", WAIT)
        folder = "/var/lib/taskq/data"
        restore = f"rm -rf {folder}; taskq backup restore - --data-dir {folder} --node-id {NAME}-0"
        line = 'kubectl --namespace "$1" exec -i "$2" -- sh -ec "$3" <"$4"'
        lab.run("sh", "-c", line, "-", self.namespace, name, restore, backup)
        self.kubectl("delete", "pod", name)

    def _apply(self, manifests: Path, image: str, broker: dict[str, Any] | None = None) -> None:
        tree = self.home / "k8s"
        shutil.rmtree(tree, ignore_errors=True)
        shutil.copytree(manifests, tree)
        path = tree / "overlays/production/taskq.yaml"
        settings = yaml.safe_load(path.read_text("utf-8"))
        key = hash_of(self.key_file.read_text("utf-8").strip())
        settings["auth"]["api_keys"] = [{"name": "admin", "role": "admin", "hash": key}]
        settings["broker"].update(broker or {})
        path.write_text(yaml.safe_dump(settings))
        with path.with_name("kustomization.yaml").open("a") as file:
            file.write("transformers: [shared-certificate.yaml]\n")
        repository, tag = image.rsplit(":", 1)
        overlay = {
            "namespace": self.namespace,
            "resources": ["../production"],
            "replicas": [{"name": NAME, "count": self.replicas}],
            "images": [
                {"name": "registry.example.com/taskq", "newName": repository, "newTag": tag}
            ],
            "patches": [
                {"patch": SHARED_MACHINES, "target": {"kind": "StatefulSet"}},
                *({"patch": DELETE, "target": target} for target in LEFT_OUT),
            ],
        }
        folder = tree / "overlays/exercises"
        folder.mkdir()
        (folder / "kustomization.yaml").write_text(yaml.safe_dump(overlay))
        self.kubectl("apply", "-k", folder)
