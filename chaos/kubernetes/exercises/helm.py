"""The chart, with TLS and keys."""

from __future__ import annotations

import json
from collections.abc import Callable
from typing import Any

from chaos.kubernetes import lab, s3
from chaos.kubernetes.exercises.clients import Clients
from chaos.kubernetes.exercises.installation import (
    MANIFESTS,
    NAME,
    WAIT,
    WRONG,
    Installation,
)


def _image(name: str) -> dict[str, str]:
    repository, tag = name.rsplit(":", 1)
    return {"repository": repository, "tag": tag}


class Helm(Installation):
    """Installed by `helm upgrade --install`."""

    form = "helm"

    def apply(self) -> None:
        self._upgrade({}, "--wait")

    def install_previous(self, image: str) -> None:
        # It had no chart. After the first step the shared certificate also names each node.
        self.create_node_certificates()
        self.issue_certificate()
        self._upgrade({"image": _image(image), "jobs": {"image": _image(self.image)}}, "--wait")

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

    def _upgrade(self, more: dict[str, Any], *options: str) -> None:
        admin = {"role": "admin", "existingSecret": f"{NAME}-clients"}
        values = {
            "replicas": self.replicas,
            "image": _image(self.image),
            "tls": {"enabled": True, "existingSecret": f"{NAME}-tls"},
            "keys": {"enabled": True, "clients": {"admin": admin, "worker": None}},
            "resources": {"requests": {"cpu": "300m"}},
            **more,
        }
        lab.helm(
            *("upgrade", "--install", NAME, MANIFESTS / "chart", "--namespace", self.namespace),
            *("--values", "-", WAIT, *options),
            stdin=json.dumps(values),
        )
