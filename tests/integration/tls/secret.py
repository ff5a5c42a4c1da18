"""Simulates the secrets of cert-manager, and the way a kubelet updates their volumes."""

import shutil
import tempfile
from collections.abc import Mapping, Sequence
from datetime import UTC, datetime, timedelta
from functools import cache
from pathlib import Path
from typing import Any

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519, rsa
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat

Secret = dict[str, bytes]


@cache
def _rsa_key() -> rsa.RSAPrivateKey:
    return rsa.generate_private_key(65537, 2048)


KEYS: dict[str, Any] = {
    "RSA": _rsa_key,
    "ECDSA": lambda: ec.generate_private_key(ec.SECP256R1()),
    "Ed25519": ed25519.Ed25519PrivateKey.generate,
}


class Issuer:
    """A CA issuer of cert-manager.

    - `parent`: makes it an intermediate authority.
    - `knows_root`: whether its Secret has the parent's certificate.
    - `key`: the key of an authority that this one renews.
    """

    def __init__(
        self, name: str, parent: Issuer | None = None, *, knows_root: bool = True, key: Any = None
    ) -> None:
        self.key = key or KEYS["ECDSA"]()
        self.name = x509.Name.from_rfc4514_string(f"CN={name}")
        builder = _builder(self.name, self.key, timedelta(0), 365, is_authority=True)
        identifier = x509.SubjectKeyIdentifier.from_public_key(self.key.public_key())
        self.pem = (parent or self)._sign(builder.add_extension(identifier, critical=False))
        self._chain = self.pem if parent else b""
        self.ca_crt = parent.pem if parent and knows_root else self.pem

    def secret(
        self,
        names: Sequence[str],
        *,
        algorithm: str = "ECDSA",
        pkcs8: bool = False,
        usages: Sequence[x509.ObjectIdentifier] = (),
        starts_in: timedelta = timedelta(0),
        days: float = 90,
    ) -> Secret:
        """Issues a certificate without a subject. By default, it has no extended usages."""
        key = KEYS[algorithm]()
        builder = _builder(x509.Name([]), key, starts_in, days, is_authority=False)
        alternatives = x509.SubjectAlternativeName(map(x509.DNSName, names))
        builder = builder.add_extension(alternatives, critical=True)
        if usages:
            builder = builder.add_extension(x509.ExtendedKeyUsage(usages), critical=False)
        is_pkcs8 = pkcs8 or algorithm == "Ed25519"
        form = PrivateFormat.PKCS8 if is_pkcs8 else PrivateFormat.TraditionalOpenSSL
        return {
            "tls.crt": self._sign(builder) + self._chain,
            "tls.key": key.private_bytes(Encoding.PEM, form, NoEncryption()),
            "ca.crt": self.ca_crt,
        }

    def _sign(self, builder: x509.CertificateBuilder) -> bytes:
        identifier = x509.AuthorityKeyIdentifier.from_issuer_public_key(self.key.public_key())
        builder = builder.issuer_name(self.name).add_extension(identifier, critical=False)
        return builder.sign(self.key, hashes.SHA256()).public_bytes(Encoding.PEM)


def _builder(
    subject: x509.Name, key: Any, starts_in: timedelta, days: float, *, is_authority: bool
) -> x509.CertificateBuilder:
    start = datetime.now(UTC) + starts_in
    usage = x509.KeyUsage(True, False, True, False, False, is_authority, False, False, False)
    return (
        x509.CertificateBuilder()
        .subject_name(subject)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(start)
        .not_valid_after(start + timedelta(days=days))
        .add_extension(usage, critical=True)
        .add_extension(x509.BasicConstraints(is_authority, None), critical=True)
    )


def mount(volume: Path, secret: Mapping[str, bytes]) -> Path:
    """Creates or updates a volume. Each file is a link through `..data`, which is swapped."""
    volume.mkdir(parents=True, exist_ok=True)
    data = volume / "..data"
    swapped = volume / "..data_tmp"
    old = data.resolve() if data.exists() else None
    new = Path(tempfile.mkdtemp(prefix="..", dir=volume))
    for name, content in secret.items():
        (new / name).write_bytes(content)
    swapped.symlink_to(new.name)
    swapped.replace(data)
    for name in secret:
        if not (volume / name).is_symlink():
            (volume / name).symlink_to(f"..data/{name}")
    if old is not None:
        shutil.rmtree(old)
    return volume


def raft_settings(volume: Path) -> dict[str, Path]:
    """Returns the settings that make the Raft port use the files of a volume."""
    files = {"cert_file": "tls.crt", "key_file": "tls.key", "ca_file": "ca.crt"}
    return {f"raft.{key}": volume / name for key, name in files.items()}
