"""A cluster with TLS and keys in a namespace. Subclasses install and change it with their tool."""

import base64
import json
import sys
from abc import ABC, abstractmethod
from collections.abc import Callable
from pathlib import Path
from typing import ClassVar

import yaml

from chaos.kubernetes import lab
from chaos.kubernetes.exercises.clients import Clients

NAME = "taskq"
NODES = f"statefulset/{NAME}"
MANIFESTS = lab.ROOT / "deploy/k8s"
# A setting of the group `broker` that must not be 0.
WRONG = "max_connections"
WAIT = "--timeout=240s"


def taskq(*words: str | Path) -> str:
    """Runs the command line on this machine. Raises Failed."""
    return lab.call(Path(sys.executable).with_name("taskq"), *words)


class Installation(ABC):
    """`home`: the operator's folder, with certificates and keys. Methods raise Failed."""

    form: ClassVar[str]

    def __init__(self, namespace: str, home: Path, image: str) -> None:
        self.namespace = namespace
        self.home = home
        self.image = image
        self.replicas = 3
        self.certificates = home / "certs"
        self.key_file = home / "admin.key"

    @property
    def environment(self) -> dict[str, str]:
        """The variables of a client in another namespace."""
        return {
            "TASKQ_URL": f"taskqs://{NAME}.{self.namespace}.svc:6379",
            "TASKQ_CA_FILE": str(self.certificates / "ca.pem"),
            "TASKQ_API_KEY": f"@{self.key_file}",
        }

    def kubectl(self, *words: str | Path, stdin: str = "") -> str:
        """Runs kubectl in the namespace."""
        return lab.kubectl("--namespace", self.namespace, *words, stdin=stdin)

    def create_namespace(self) -> None:
        """Creates the namespace with the operator's key, which is generated the first time."""
        labels = {"pod-security.kubernetes.io/enforce": "restricted"}
        metadata = {"name": self.namespace, "labels": labels}
        namespace = {"apiVersion": "v1", "kind": "Namespace", "metadata": metadata}
        lab.kubectl("apply", "-f", "-", stdin=json.dumps(namespace))
        if not self.key_file.exists():
            taskq("keys", "create", "--role=admin", "--key-file", self.key_file)
        key = f"--from-file=admin={self.key_file}"
        self.kubectl("create", "secret", "generic", f"{NAME}-clients", key)

    def issue_certificate(self) -> str:
        """Puts a new certificate for all nodes into their Secret, and returns it as PEM."""
        secret = taskq("certs", "secret", self.certificates, "--namespace", self.namespace)
        self.kubectl("apply", "-f", "-", stdin=secret)
        return base64.b64decode(yaml.safe_load(secret)["data"]["tls.crt"]).decode()

    def remove(self, *, wait: bool = True) -> None:
        """Deletes the namespace with all volumes."""
        lab.kubectl("delete", "namespace", self.namespace, "--ignore-not-found", f"--wait={wait}")

    @abstractmethod
    def apply(self) -> None:
        """Installs this version, or upgrades to it."""

    @abstractmethod
    def install_previous(self, image: str) -> None:
        """Installs the previous release, which is in this image."""

    @abstractmethod
    def apply_wrong_setting(self) -> None:
        """Starts a rollout with 0 for the setting WRONG."""

    @abstractmethod
    def undo(self) -> None:
        """Takes the last change back."""

    @abstractmethod
    def resize(self, replicas: int) -> None:
        """Changes the number of pods and of members."""

    @abstractmethod
    def restore(self, clients: Clients, lose: Callable[[], None]) -> None:
        """Takes a backup, calls `lose`, which leaves a namespace with nothing but the Secrets, and
        installs a cluster from the backup."""
