"""How a node proves that it belongs to the cluster: by a shared secret, by certificates, or by
running on this machine.

The handshake of `handshake.py` always runs. It tells the nodes apart, orders their connections and
seals their messages. Without a secret its key is public. Then the certificates, or the loopback
address, keep other programs out.
"""

from __future__ import annotations

import hashlib
import ssl
from dataclasses import dataclass, field
from pathlib import Path
from typing import TYPE_CHECKING

from cluster.certificates.sharing import NOT_SHARED, Sharing
from taskq.text.spelling import plain_secret

if TYPE_CHECKING:
    from cluster.certificates.port_certificates import PortCertificates

# The least length, as for `raft.secret`. Quotes around the secret do not count. Characters.
SECRET_LENGTH_MIN = 16
# The cost of each guess at the secret of a recorded handshake: 16 MiB and about 40 ms.
_SCRYPT_N = 1 << 14
_PUBLIC_KEY = bytes(32)


class SharedSecrets:
    """The keys of the secrets that this node accepts: one, or two while the secret is changed. They
    can be replaced while the node runs: each handshake reads them again."""

    def __init__(self, secret: str, previous: str = "") -> None:
        self.keys: tuple[bytes, ...] = ()
        self.take(secret, previous)

    def take(self, secret: str, previous: str = "") -> None:
        """Accepts these secrets from now on. Takes about 40 ms for each.

        The previous one is the first to be proved, because all nodes accept it until the last node
        has the new secret. Each secret is also accepted without quotes and spaces around it:
        another node may have the same secret without them."""
        written = [one for one in (previous, secret) if one]
        plain = [one for one in map(plain_secret, written) if len(one) >= SECRET_LENGTH_MIN]
        self.keys = tuple(_key_of(one) for one in dict.fromkeys((*written, *plain)))


@dataclass(frozen=True, slots=True)
class Trust:
    """Made by the functions below. `loopback_only`: no other machine may reach the port. `secrets`:
    the secrets, if they can change; else `key` is the only one."""

    key: bytes = field(repr=False)
    certificates: PortCertificates | None = None
    loopback_only: bool = False
    secrets: SharedSecrets | None = field(default=None, repr=False, compare=False)

    @property
    def keys(self) -> tuple[bytes, ...]:
        """The keys that are accepted now."""
        return (self.key,) if self.secrets is None else self.secrets.keys

    @property
    def server_context(self) -> ssl.SSLContext | None:
        """For one accepted connection. Read it again for each, because the files may change."""
        return None if self.certificates is None else self.certificates.server

    @property
    def client_context(self) -> ssl.SSLContext | None:
        """For one dialled connection."""
        return None if self.certificates is None else self.certificates.client

    def certifies(self, ssl_object: ssl.SSLObject | None, node_id: str) -> bool:
        """Whether the peer may have this id. Without certificates it may have any."""
        own = self.certificates
        if own is None:
            return True
        shared = own.files.sharing.shared_names(own.names)
        if not shared:
            return certifies(ssl_object, node_id)
        if all(certifies(ssl_object, wildcard) for wildcard in shared):
            return True
        # While a cluster changes between the two kinds, the shared certificate lists the ids.
        return node_id in own.names and certifies(ssl_object, node_id)


def trust_secret(secret: str, previous: str = "") -> Trust:
    """Trusts nodes that know `raft.secret`, or the previous secret if there is one. Takes about 40
    ms for each: call it once."""
    secrets = SharedSecrets(secret, previous)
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
    """Trusts nodes with a certificate of that authority. A node's id must be a DNS name in its
    certificate. This node's certificate must name `node_id`, if that is given. `sharing` says when
    one certificate stands for all nodes instead.

    Raises CertificatesRefused for files that cannot be used.
    """
    # The library that reads certificates is loaded only if there are any.
    from cluster.certificates.port_certificates import PortCertificates, PortFiles

    files = PortFiles("raft", cert_file, key_file, ca_file, named=node_id, sharing=sharing)
    # `certifies` compares the names: addresses change, and node ids need not be host names.
    certificates = PortCertificates(files, least=ssl.TLSVersion.TLSv1_3, dials=True)
    return Trust(_PUBLIC_KEY, certificates)


def trust_loopback() -> Trust:
    """Every process of this machine is trusted, and no other machine can reach the port."""
    return Trust(_PUBLIC_KEY, loopback_only=True)


def certifies(ssl_object: ssl.SSLObject | None, node_id: str) -> bool:
    """Whether the peer's verified certificate names `node_id`, exactly: no wildcard, no case, no
    common name."""
    certificate = ssl_object.getpeercert() if ssl_object is not None else None
    names = certificate.get("subjectAltName", ()) if certificate else ()
    return ("DNS", node_id) in names
