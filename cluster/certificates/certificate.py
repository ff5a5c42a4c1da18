"""The content of a certificate: names, issuer, validity, uses. From a PEM file or from a peer."""

from __future__ import annotations

import socket
import ssl
from dataclasses import dataclass
from datetime import datetime
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec, ed25519
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID

from taskq.text.pem import CERTIFICATE, pem_of

SERVER, CLIENT = "server", "client"
_USES = {ExtendedKeyUsageOID.SERVER_AUTH: SERVER, ExtendedKeyUsageOID.CLIENT_AUTH: CLIENT}


@dataclass(frozen=True, slots=True)
class Certificate:
    """`names`: the DNS names and addresses that it is for. `uses`: server, client; empty if it is
    for any use. `fingerprint`: SHA-256, in hex."""

    subject: str
    issuer: str
    names: tuple[str, ...]
    uses: tuple[str, ...]
    authority: bool
    not_before: datetime
    not_after: datetime
    fingerprint: str

    @property
    def title(self) -> str:
        """The subject. cert-manager leaves it empty by default: then the first name."""
        return self.subject or next(iter(self.names), "no subject")

    @property
    def serves(self) -> bool:
        """Whether a server can use it."""
        return bool(self.names) and (not self.uses or SERVER in self.uses)

    def outside(self, now: datetime) -> str:
        """Why it is not valid now; empty if it is valid."""
        if now > self.not_after:
            return f"expired on {self.not_after:%Y-%m-%d %H:%M} UTC"
        if now < self.not_before:
            return f"not valid before {self.not_before:%Y-%m-%d %H:%M} UTC: check the clock"
        return ""


def read_certificates(path: Path) -> list[Certificate]:
    """Every certificate of a PEM file, in its order.

    Raises OSError, NotPem if the file has none, and ValueError if one is damaged.
    """
    return [describe(one) for one in load_certificates(path)]


def load_certificates(path: Path) -> list[x509.Certificate]:
    """The same as objects of `cryptography`. Raises OSError, NotPem and ValueError."""
    return x509.load_pem_x509_certificates(pem_of(path.read_bytes(), CERTIFICATE))


def unusual_key(pem: bytes) -> str:
    """The kind of the first certificate's key if BoringSSL's clients do not accept it by default;
    else empty. Raises ValueError."""
    key = x509.load_pem_x509_certificates(pem)[0].public_key()
    if isinstance(key, ec.EllipticCurvePublicKey) and isinstance(key.curve, ec.SECP521R1):
        return "ECDSA P-521"
    return "Ed25519" if isinstance(key, ed25519.Ed25519PublicKey) else ""


def certificates_pem(path: Path) -> bytes:
    """The certificates of a file as PEM, without anything else that it has."""
    return b"".join(one.public_bytes(Encoding.PEM) for one in load_certificates(path))


def read_der(data: bytes) -> Certificate:
    """One certificate as a peer sends it. Raises ValueError."""
    return describe(x509.load_der_x509_certificate(data))


def describe(certificate: x509.Certificate) -> Certificate:
    """What a certificate says."""
    return Certificate(
        subject=certificate.subject.rfc4514_string(),
        issuer=certificate.issuer.rfc4514_string(),
        names=_names(certificate),
        uses=_uses(certificate),
        authority=_is_authority(certificate),
        not_before=certificate.not_valid_before_utc,
        not_after=certificate.not_valid_after_utc,
        fingerprint=certificate.fingerprint(hashes.SHA256()).hex(),
    )


def _names(certificate: x509.Certificate) -> tuple[str, ...]:
    try:
        found = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return ()
    addresses = found.get_values_for_type(x509.IPAddress)
    return (*found.get_values_for_type(x509.DNSName), *map(str, addresses))


def _uses(certificate: x509.Certificate) -> tuple[str, ...]:
    try:
        found = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return ()
    return tuple(_USES.get(one, one.dotted_string) for one in found)


def _is_authority(certificate: x509.Certificate) -> bool:
    try:
        found = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value
    except x509.ExtensionNotFound:
        return False
    return found.ca


def certificate_at(host: str, port: int, timeout_secs: float) -> Certificate:
    """The certificate that the port sends to a client that asks for `host`. It is not verified.

    Raises OSError (ssl.SSLError if the port does not speak TLS).
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    with (
        socket.create_connection((host, port), timeout_secs) as stream,
        # A port that requires a client certificate sends its own first.
        context.wrap_socket(stream, server_hostname=host) as shaken,
    ):
        shown = shaken.getpeercert(binary_form=True)
    assert shown is not None, "a TLS server always sends a certificate"
    return read_der(shown)
