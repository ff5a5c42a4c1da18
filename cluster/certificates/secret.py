"""A Kubernetes Secret with the certificate of all nodes, under the keys that cert-manager uses."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Sequence
from typing import Any

from cluster.certificates.certificate import certificates_pem
from cluster.certificates.folder import SharedCertificate


def hosts_of(service: str, namespace: str) -> list[str]:
    """The names of all pods, whatever their number, and of the Service for clients."""
    domains = ("", f".{namespace}", f".{namespace}.svc", f".{namespace}.svc.cluster.local")
    names = [f"{name}{domain}" for name in (f"*.{service}-peers", service) for domain in domains]
    return [*names, "localhost"]


def secret_of(
    made: SharedCertificate, namespace: str, name: str, others: Sequence[bytes]
) -> dict[str, Any]:
    """The manifest. `others`: more authorities to trust, as PEM. Raises OSError."""
    trusted = b"".join([certificates_pem(made.ca_file), *others])
    files = {"tls.crt": made.pair.certificate, "tls.key": made.pair.key, "ca.crt": trusted}
    for node in made.nodes:
        files[made.ca_file.name] = trusted
        files |= {path.name: path.read_bytes() for path in (node.cert_file, node.key_file)}
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": name, "namespace": namespace},
        # Not kubernetes.io/tls: the type of a Secret that exists already cannot be changed.
        "type": "Opaque",
        "data": {key: b64encode(content).decode() for key, content in files.items()},
    }
