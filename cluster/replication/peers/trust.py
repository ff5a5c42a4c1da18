"""Holds the credentials with which the nodes of a cluster authenticate each other.

Nodes use a shared secret or TLS certificates. Without either, they may listen only on a loopback
address.

The handshake in `handshake.py` runs even without a secret, because it also tells each node who the
other node is, and which connection is the newest. It then uses a publicly known key, so only the
certificates or the loopback address keep other programs out.
"""

import hashlib
import ssl
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from cluster.certificates.sharing import NOT_SHARED, Sharing
from taskq.text.spelling import plain_secret

if TYPE_CHECKING:
    from cluster.certificates.port_certificates import PortCertificates

# The minimum length of `raft.secret` in characters, not counting any quotes around it.
SECRET_LENGTH_MIN = 16
# The scrypt cost. An attacker who has recorded a handshake needs 16 MiB and about 40 ms per guess.
_SCRYPT_N = 1 << 14
# The handshake's key if there is no secret.
_WELL_KNOWN_KEY = bytes(32)


class SharedSecrets:
    """The keys derived from the current secret, and from the previous secret during a rotation.

    They can be replaced while the node runs, because each handshake reads them again.
    """

    def __init__(self, secret: str, previous: str = "") -> None:
        self.keys: tuple[bytes, ...] = ()
        self.take(secret, previous)

    def take(self, secret: str, previous: str = "") -> None:
        """Replaces the accepted secrets. Deriving each key takes about 40 ms.

        The previous secret is tried first, because all nodes accept it until the rotation is
        complete. Each secret is also accepted without surrounding quotes and spaces, because
        another node's configuration may omit them.
        """
        configured = [text for text in (previous, secret) if text]
        unquoted = [
            text for text in map(plain_secret, configured) if len(text) >= SECRET_LENGTH_MIN
        ]
        unique_secrets = dict.fromkeys((*configured, *unquoted))
        self.keys = tuple(_key_of(text) for text in unique_secrets)


@dataclass(frozen=True, slots=True)
class Trust:
    """A node's credentials. Create them with one of the `trust_...` functions below."""

    key: bytes = field(repr=False)  # the handshake's key, unless `secrets` is set
    certificates: PortCertificates | None = None
    loopback_only: bool = False  # whether the node may listen only on loopback addresses
    secrets: SharedSecrets | None = field(default=None, repr=False, compare=False)

    @property
    def keys(self) -> tuple[bytes, ...]:
        """The keys that are accepted now."""
        return (self.key,) if self.secrets is None else self.secrets.keys

    @property
    def server_context(self) -> ssl.SSLContext | None:
        """The TLS context for an incoming connection.

        Do not cache it, as certificates can change.
        """
        return None if self.certificates is None else self.certificates.server

    @property
    def client_context(self) -> ssl.SSLContext | None:
        """The TLS context for an outgoing connection."""
        return None if self.certificates is None else self.certificates.client

    def certifies(self, ssl_object: ssl.SSLObject | None, node_id: str) -> bool:
        """Returns whether the peer's certificate allows this id. Without TLS, any id is allowed."""
        own = self.certificates
        if own is None:
            return True
        # If all nodes share one certificate, `shared_names` has that certificate's wildcard names.
        # If each node has an individual certificate, `shared_names` is empty.
        shared_names = own.files.sharing.shared_names(own.names)
        if not shared_names:
            return certifies(ssl_object, node_id)
        if all(certifies(ssl_object, wildcard) for wildcard in shared_names):
            return True  # the peer has the shared certificate, too
        # The peer has an individual certificate, as happens while a cluster switches between the
        # two kinds. It is accepted only if the shared certificate also lists the peer's id.
        return node_id in own.names and certifies(ssl_object, node_id)


def trust_secret(secret: str, previous: str = "") -> Trust:
    """Returns credentials that trust the nodes which know `secret` or `previous`.

    Deriving each key takes about 40 ms, so call this only once.
    """
    secrets = SharedSecrets(secret, previous)
    # `Trust` requires a `key`, although `secrets` takes precedence over it.
    return Trust(secrets.keys[-1], secrets=secrets)


def _key_of(secret: str) -> bytes:
    # The salt is fixed, because two nodes share nothing but the secret before the handshake.
    return hashlib.scrypt(secret.encode(), salt=b"taskq raft", n=_SCRYPT_N, r=8, p=1, dklen=32)


def trust_certificates(
    cert_file: Path,
    key_file: Path,
    ca_file: Path,
    *,
    node_id: str | None = None,
    sharing: Sharing = NOT_SHARED,
) -> Trust:
    """Returns credentials that trust the nodes with a certificate from the CA in `ca_file`.

    A node's id must be a DNS name in its certificate, unless `sharing` allows one certificate for
    all nodes. If `node_id` is given, this node's own certificate is checked against it.

    Raises `CertificatesRefused` if the files cannot be used.
    """
    # Imported here, so that nodes without TLS do not load the certificate library.
    from cluster.certificates.port_certificates import PortCertificates, PortFiles

    files = PortFiles("raft", cert_file, key_file, ca_file, named=node_id, sharing=sharing)
    # Host names are not verified, because addresses change. `certifies` checks node ids instead.
    certificates = PortCertificates(files, least=ssl.TLSVersion.TLSv1_3, dials=True)
    return Trust(_WELL_KNOWN_KEY, certificates)


def trust_loopback() -> Trust:
    """Returns credentials that trust every local process, and allow only loopback addresses."""
    return Trust(_WELL_KNOWN_KEY, loopback_only=True)


def certifies(ssl_object: ssl.SSLObject | None, node_id: str) -> bool:
    """Returns whether the peer's verified certificate has exactly `node_id` as a DNS name.

    The comparison is case-sensitive. Wildcards are not expanded, and the common name is ignored.
    """
    certificate = ssl_object.getpeercert() if ssl_object is not None else None
    names = certificate.get("subjectAltName", ()) if certificate else ()
    return ("DNS", node_id) in names
