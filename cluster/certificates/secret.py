"""Builds a Kubernetes Secret that holds the certificate that all nodes share.

The Secret uses the same file names as cert-manager: `tls.crt`, `tls.key` and `ca.crt`.
"""

from base64 import b64encode
from collections.abc import Sequence
from typing import Any

from cluster.certificates.certificate import certificates_pem
from cluster.certificates.folder import SharedCertificate


def hosts_of(service: str, namespace: str) -> list[str]:
    """Returns the certificate's host names: wildcards for the pods, and the Service's names."""
    domains = ("", f".{namespace}", f".{namespace}.svc", f".{namespace}.svc.cluster.local")
    pod_wildcard = f"*.{service}-peers"
    names = [f"{name}{domain}" for name in (pod_wildcard, service) for domain in domains]
    return [*names, "localhost"]


def secret_of(
    shared: SharedCertificate, namespace: str, name: str, others: Sequence[bytes]
) -> dict[str, Any]:
    """Returns the Secret's manifest. Raises OSError if a certificate file cannot be read.

    `others` are additional CA certificates to trust, as PEM.
    """
    trusted = b"".join([certificates_pem(shared.ca_file), *others])
    files = {"tls.crt": shared.pair.certificate, "tls.key": shared.pair.key, "ca.crt": trusted}
    # Some nodes may also have certificates of their own. Add each such node's three files (CA,
    # certificate and key) under their original file names.
    for node in shared.nodes:
        files[shared.ca_file.name] = trusted
        files |= {path.name: path.read_bytes() for path in (node.cert_file, node.key_file)}
    return {
        "apiVersion": "v1",
        "kind": "Secret",
        "metadata": {"name": name, "namespace": namespace},
        # The usual type would be kubernetes.io/tls. But this manifest may update an existing Opaque
        # Secret, and Kubernetes does not let a Secret change its type.
        "type": "Opaque",
        "data": {key: b64encode(content).decode() for key, content in files.items()},
    }
