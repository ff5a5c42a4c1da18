"""Installs and changes a cluster with the Helm chart, using TLS and API keys."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

from chaos.kubernetes import images, lab, s3
from chaos.kubernetes.exercises.clients import Clients
from chaos.kubernetes.exercises.installation import (
    MANIFESTS,
    NAME,
    WAIT,
    WRONG,
    Installation,
)

CHART = MANIFESTS / "chart"


def _image(name: str) -> dict[str, str]:
    repository, tag = name.rsplit(":", 1)
    return {"repository": repository, "tag": tag}


class Helm(Installation):
    """Installed by `helm upgrade --install`."""

    form = "helm"
    _config: dict[str, Any] | None = None

    def apply(self) -> None:
        self._upgrade({}, "--wait")

    def install_previous(self, image: str) -> None:
        images.unpack_previous(self.home, "deploy/k8s/chart")
        self._upgrade({"image": _image(image)}, "--wait", chart=self.home / "deploy/k8s/chart")

    def apply_wrong_setting(self) -> None:
        self._upgrade({"config": {"broker": {WRONG: 0}}})

    def undo(self) -> None:
        lab.helm("rollback", NAME, "--namespace", self.namespace, "--wait", WAIT)

    def resize(self, replicas: int) -> None:
        self.replicas = replicas
        self._upgrade({}, "--wait")

    def restore(self, clients: Clients, lose: Callable[[], None]) -> None:
        place = f"s3://{s3.BUCKET}/{NAME}/"
        with s3.server() as server:
            variables = [f"{name}={value}" for name, value in server.environment.items()]
            clients.run("env", *variables, "taskq", "backup", "create", place)
            lose()
            literals = [f"--from-literal={variable}" for variable in variables]
            self.kubectl("create", "secret", "generic", "s3", *literals)
            self._upgrade({"restore": {"from": place}, "s3": {"existingSecret": "s3"}}, "--wait")

    def configure(self, config: dict[str, Any]) -> None:
        """Rolls these settings out, and keeps them."""
        self._config = config
        self.apply()

    def run_hook(self, replicas: int) -> None:
        """Does what an upgrade to so many replicas does first, as if the rest had failed."""
        job = lab.helm(
            *("template", NAME, CHART, "--namespace", self.namespace, "--values", "-"),
            "--show-only=templates/members/shrink.yaml",
            stdin=self._values({"replicas": replicas}),
        )
        name = self.kubectl("create", "-f", "-", "--output=name", stdin=job).strip()
        self.kubectl("wait", name, "--for=condition=Complete", WAIT)
        self.kubectl("delete", name)

    def _upgrade(self, more: dict[str, Any], *options: str, chart: Path = CHART) -> None:
        lab.helm(
            *("upgrade", "--install", NAME, chart, "--namespace", self.namespace),
            *("--values", "-", WAIT, *options),
            stdin=self._values(more),
            env={"HELM_PLUGINS": str(self.home / "plugins")},
        )

    def _values(self, more: dict[str, Any]) -> str:
        admin = {"role": "admin", "existingSecret": f"{NAME}-clients"}
        values = {
            "replicas": self.replicas,
            "image": _image(self.image),
            "tls": {"enabled": True, "existingSecret": f"{NAME}-tls"},
            "keys": {"enabled": True, "clients": {"admin": admin, "worker": None}},
            "resources": {"requests": {"cpu": "300m"}},
            "config": self._config,
            **more,
        }
        return json.dumps(values)
