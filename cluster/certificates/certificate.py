"""Reads X.509 certificates from PEM files or TLS servers, and summarizes their content."""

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

SERVER = "server"
CLIENT = "client"
_USES = {ExtendedKeyUsageOID.SERVER_AUTH: SERVER, ExtendedKeyUsageOID.CLIENT_AUTH: CLIENT}


@dataclass(frozen=True, slots=True)
class Certificate:
    """The fields of an X.509 certificate that taskq checks or displays."""

    subject: str
    issuer: str
    names: tuple[str, ...]  # the DNS names and IP addresses for which it is valid
    uses: tuple[str, ...]  # extended key usages, such as `SERVER`; empty allows every use
    authority: bool  # whether it belongs to a certificate authority
    not_before: datetime
    not_after: datetime
    fingerprint: str  # SHA-256, in hex

    @property
    def title(self) -> str:
        """The subject, or the first name if the subject is empty (cert-manager's default)."""
        return self.subject or next(iter(self.names), "no subject")

    @property
    def serves(self) -> bool:
        """Whether a server can use this certificate."""
        return bool(self.names) and (not self.uses or SERVER in self.uses)

    def outside(self, now: datetime) -> str:
        """Returns why `now` is outside the validity period, or an empty string if it is inside."""
        if now > self.not_after:
            return f"expired on {self.not_after:%Y-%m-%d %H:%M} UTC"
        if now < self.not_before:
            return f"not valid before {self.not_before:%Y-%m-%d %H:%M} UTC: check the clock"
        return ""


def read_certificates(path: Path) -> list[Certificate]:
    """Returns a summary of each certificate in a PEM file, in the file's order.

    Raises OSError if the file is unreadable, `NotPem` if it has no certificate, and ValueError if a
    certificate is damaged.
    """
    return [describe(certificate) for certificate in load_certificates(path)]


def load_certificates(path: Path) -> list[x509.Certificate]:
    """Works like `read_certificates`, but returns the objects of the `cryptography` library."""
    return x509.load_pem_x509_certificates(pem_of(path.read_bytes(), CERTIFICATE))


def unusual_key(pem: bytes) -> str:
    """Returns the first certificate's key type if BoringSSL clients reject it by default.

    Returns an empty string for other key types. Raises ValueError if `pem` is invalid.
    """
    key = x509.load_pem_x509_certificates(pem)[0].public_key()
    if isinstance(key, ec.EllipticCurvePublicKey) and isinstance(key.curve, ec.SECP521R1):
        return "ECDSA P-521"
    return "Ed25519" if isinstance(key, ed25519.Ed25519PublicKey) else ""


def certificates_pem(path: Path) -> bytes:
    """Returns a file's certificates as PEM, without other content such as private keys."""
    return b"".join(
        certificate.public_bytes(Encoding.PEM) for certificate in load_certificates(path)
    )


def read_der(data: bytes) -> Certificate:
    """Parses a DER-encoded certificate, as sent in a TLS handshake. Raises ValueError."""
    return describe(x509.load_der_x509_certificate(data))


def describe(certificate: x509.Certificate) -> Certificate:
    """Returns the summary of a parsed certificate."""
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
        extension = certificate.extensions.get_extension_for_class(
            x509.SubjectAlternativeName
        ).value
    except x509.ExtensionNotFound:
        return ()
    addresses = extension.get_values_for_type(x509.IPAddress)
    return (*extension.get_values_for_type(x509.DNSName), *map(str, addresses))


def _uses(certificate: x509.Certificate) -> tuple[str, ...]:
    try:
        extension = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except x509.ExtensionNotFound:
        return ()
    return tuple(_USES.get(usage, usage.dotted_string) for usage in extension)


def _is_authority(certificate: x509.Certificate) -> bool:
    try:
        extension = certificate.extensions.get_extension_for_class(x509.BasicConstraints).value
    except x509.ExtensionNotFound:
        return False
    return extension.ca


def certificate_at(host: str, port: int, timeout_secs: float) -> Certificate:
    """Connects to a TLS server and returns its certificate, without verifying it.

    Raises OSError if the connection fails, or `ssl.SSLError` if the port does not use TLS.
    """
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    context.check_hostname = False
    context.verify_mode = ssl.CERT_NONE
    with (
        socket.create_connection((host, port), timeout_secs) as stream,
        # This works even if the server requires a client certificate, because the server sends its
        # own certificate first.
        context.wrap_socket(stream, server_hostname=host) as tls_stream,
    ):
        der = tls_stream.getpeercert(binary_form=True)
    assert der is not None, "a TLS server always sends a certificate"
    return read_der(der)
