"""Prepares a copy of the manifests with certificates and keys, as an operator would."""

import base64
import re
import secrets
import shutil
from dataclasses import dataclass, field
from pathlib import Path

from cluster.certificates.folder import issue
from taskq.client.network.credential import hash_of
from tests.integration.deploy.rendering import ROOT, Object, Objects, render

TLS = "taskq-tls"
CLIENTS = "taskq-clients"
DAYS = 2.0
# Certificates for as many nodes as the cluster may grow to.
COUNT = 5
# Matches a role and its placeholder, a hash that no key has and that the operator must replace.
_PLACEHOLDER = re.compile(r"role: (\w+)\n(?:.*\n)*?\s+hash: (sha256:0{63}\d)")


@dataclass(frozen=True)
class Prepared:
    """An overlay that is ready to be applied.

    - `folder`: the copy of the overlay.
    - `secrets`: the Secrets that are created besides it.
    - `authority`: the certificate with which clients verify nodes, or None without TLS.
    - `keys`: the API key of each role.
    """

    folder: Path
    objects: Objects
    secrets: list[Object] = field(default_factory=list)
    authority: Path | None = None
    keys: dict[str, str] = field(default_factory=dict)

    def rendered(self) -> Objects:
        """Renders the current contents of the copy, and adds the Secrets."""
        return Objects([*render(self.folder), *self.secrets])

    @property
    def settings(self) -> Path:
        """The file with the settings of all nodes."""
        own = self.folder / "taskq.yaml"
        return own if own.exists() else self.folder.parents[1] / "base/taskq.yaml"


def prepared(overlay: str, home: Path) -> Prepared:
    """Copies an overlay to `home`, and does the operator's steps. Raises RenderFailed."""
    tree = home / "k8s"
    shutil.copytree(ROOT, tree)
    bare = Prepared(tree / "overlays" / overlay, Objects([]))
    objects = bare.rendered()
    if f"secretName: {TLS}" not in bare_text(bare.folder):
        return Prepared(bare.folder, objects)
    namespace = objects.one("StatefulSet", "taskq")["metadata"]["namespace"]
    authority, files = certificates(namespace, home / "certs")
    keys = put_keys(bare.settings)
    client_keys = {"admin": keys["admin"].encode(), "worker": keys["worker"].encode()}
    secret_objects = [secret(namespace, TLS, files), secret(namespace, CLIENTS, client_keys)]
    unrendered = Prepared(bare.folder, Objects([]), secret_objects, authority, keys)
    return Prepared(bare.folder, unrendered.rendered(), secret_objects, authority, keys)


def bare_text(folder: Path) -> str:
    """Returns the text of all YAML files of an overlay."""
    return "\n".join(path.read_text("utf-8") for path in sorted(folder.glob("*.yaml")))


def certificates(namespace: str, folder: Path) -> tuple[Path, dict[str, bytes]]:
    """Issues certificates, like `taskq certs init`.

    Returns the authority's certificate, and the files for the nodes. These do not include the
    authority's key.
    """
    service = ["taskq", f"taskq.{namespace}", f"taskq.{namespace}.svc", "localhost"]
    nodes = {
        name: [f"{name}.taskq-peers", f"{name}.taskq-peers.{namespace}.svc", *service]
        for name in (f"taskq-{ordinal}" for ordinal in range(COUNT))
    }
    issued = issue(folder, nodes, (), DAYS)
    paths = [issued.ca_file, *(path for node in issued.nodes for path in node[1:])]
    return issued.ca_file, {path.name: path.read_bytes() for path in paths}


def put_keys(settings: Path) -> dict[str, str]:
    """Replaces each placeholder in the file with a new key's hash. Returns the keys by role."""
    text = settings.read_text("utf-8")
    keys = {}
    for role, placeholder in _PLACEHOLDER.findall(text):
        keys[role] = f"tq_{secrets.token_urlsafe(24)}"
        text = text.replace(placeholder, hash_of(keys[role]))
    settings.write_text(text)
    return keys


def secret(namespace: str, name: str, files: dict[str, bytes]) -> Object:
    """Returns a Secret with these files, like `kubectl create secret generic`."""
    data = {key: base64.b64encode(content).decode() for key, content in files.items()}
    metadata = {"name": name, "namespace": namespace}
    return {"apiVersion": "v1", "kind": "Secret", "metadata": metadata, "data": data}
