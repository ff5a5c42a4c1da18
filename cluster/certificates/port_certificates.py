"""The certificate of a port and the authority that it trusts, as TLS contexts.

All files are read and checked before any is used, at the start and whenever they change. If one
cannot be used, the error names its setting and file, and the port goes on with the former files.
Every handshake asks for the context, so it always uses the newest.
"""

from __future__ import annotations

import ssl
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

from cluster.certificates.certificate import Certificate, describe, load_certificates
from cluster.certificates.errors import CertificatesRefused, Refusals
from cluster.watched_files import Look, look_at
from taskq.client.network.pem_file import pem_path
from taskq.text.pem import CERTIFICATE, PRIVATE_KEY, NotPem, pem_of


@dataclass(frozen=True)
class PortFiles:
    """The files of one port. `group`: the group of their settings. `ca_key`: the name of the
    setting of `ca_file`. `named`: a DNS name that the certificate must have."""

    group: str
    cert_file: Path
    key_file: Path
    ca_file: Path | None = None
    ca_key: str = "ca_file"
    named: str | None = None

    def settings(self) -> dict[str, Path]:
        """Setting -> file."""
        found = {"cert_file": self.cert_file, "key_file": self.key_file}
        if self.ca_file is not None:
            found[self.ca_key] = self.ca_file
        return {f"{self.group}.{key}": path for key, path in found.items()}


@dataclass(frozen=True)
class _Contexts:
    server: ssl.SSLContext
    anyone: ssl.SSLContext
    client: ssl.SSLContext | None
    expiries: dict[str, datetime]
    look: Look


class PortCertificates:
    """See the module. With `dials` there is a context for outgoing connections, too, and both ends
    require a certificate of the other. Raises CertificatesRefused."""

    def __init__(
        self, files: PortFiles, *, least: ssl.TLSVersion = ssl.TLSVersion.TLSv1_2, dials: bool
    ) -> None:
        self.files = files
        self._least = least
        self._dials = dials
        self._contexts = self._read()

    @property
    def server(self) -> ssl.SSLContext:
        """For incoming connections."""
        return self._contexts.server

    @property
    def anyone(self) -> ssl.SSLContext:
        """For incoming connections that need no client certificate."""
        return self._contexts.anyone

    @property
    def client(self) -> ssl.SSLContext | None:
        """For outgoing connections."""
        return self._contexts.client

    @property
    def look(self) -> Look:
        """How the files looked when they were read."""
        return self._contexts.look

    def expiries(self) -> dict[str, datetime]:
        """Setting -> when the certificate in use expires."""
        return self._contexts.expiries

    def reload(self) -> None:
        """Loads the files again. If they cannot be used, raises CertificatesRefused and changes
        nothing."""
        self._contexts = self._read()

    def _read(self) -> _Contexts:
        files = self.files
        settings = files.settings()
        look = look_at(settings.values())
        expiries = self._check()
        with _naming(settings):
            server = self._context(ssl.PROTOCOL_TLS_SERVER)
            anyone = self._context(ssl.PROTOCOL_TLS_SERVER)
            anyone.verify_mode = ssl.CERT_NONE
            client = None
            if self._dials:
                client = self._context(ssl.PROTOCOL_TLS_CLIENT)
                _shake_hands(server, client)
        return _Contexts(server, anyone, client, expiries, look)

    def _check(self) -> dict[str, datetime]:
        """Finds errors that TLS would report only later, or without naming the file."""
        files = self.files
        cert, key, *ca = files.settings()
        refusals = Refusals()
        expiries: dict[str, datetime] = {}
        shown: list[x509.Certificate] = []
        with refusals.noted():
            shown = _certificates(cert, files.cert_file)
            chain = [describe(one) for one in shown]
            expiries[cert] = min(one.not_after for one in chain)
            _check_chain(cert, files, chain)
        with refusals.noted():
            private = _key(key, files.key_file)
            if shown and private.public_key() != shown[0].public_key():
                text = f"{key}: {files.key_file} is not the key of {files.cert_file} ({cert})"
                raise CertificatesRefused(text)
        if files.ca_file is not None:
            with refusals.noted():
                authorities = _certificates(ca[0], files.ca_file)
                # While an authority is replaced, the file has two. The old one may expire.
                expiries[ca[0]] = max(one.not_valid_after_utc for one in authorities)
        refusals.raise_all()
        return expiries

    def _context(self, protocol: int) -> ssl.SSLContext:
        files = self.files
        context = ssl.SSLContext(protocol)
        context.minimum_version = self._least
        context.options |= ssl.OP_NO_RENEGOTIATION
        if protocol == ssl.PROTOCOL_TLS_SERVER:
            context.num_tickets = 0  # no tickets: clients do not resume TLS sessions
        # The connecting node compares names itself (`trust.certifies`): a node id need not be a
        # host name.
        context.check_hostname = False
        if files.ca_file is not None:
            context.verify_mode = ssl.CERT_REQUIRED
            with pem_path(files.ca_file, CERTIFICATE) as ca:
                context.load_verify_locations(ca)
        with (
            pem_path(files.cert_file, CERTIFICATE) as cert,
            pem_path(files.key_file, PRIVATE_KEY) as key,
        ):
            context.load_cert_chain(cert, key, password=_no_password)
        return context


def _no_password() -> bytes:
    # Without this OpenSSL would ask for the passphrase at the terminal, and the node would hang.
    raise ValueError("encrypted")


def _certificates(setting: str, path: Path) -> list[x509.Certificate]:
    with _reading(setting, path, CERTIFICATE):
        return load_certificates(path)


def _key(setting: str, path: Path) -> PrivateKeyTypes:
    with _reading(setting, path, PRIVATE_KEY):
        return serialization.load_pem_private_key(pem_of(path.read_bytes(), PRIVATE_KEY), None)


@contextmanager
def _reading(setting: str, path: Path, wanted: str) -> Iterator[None]:
    """Turns errors into CertificatesRefused with setting and file."""
    try:
        yield
    except OSError as error:
        raise CertificatesRefused(f"{setting}: {path}: {error.strerror}") from error
    except TypeError as error:
        text = (
            f"{setting}: {path} is encrypted, and a node cannot ask for the passphrase: decrypt it"
        )
        raise CertificatesRefused(text) from error
    except NotPem as error:
        raise CertificatesRefused(f"{setting}: {path} {error}") from error
    except ValueError as error:
        raise CertificatesRefused(f"{setting}: {path} contains a damaged {wanted}") from error


def _check_chain(setting: str, files: PortFiles, chain: list[Certificate]) -> None:
    for one in chain:
        outside = one.outside(datetime.now(UTC))
        if outside:
            raise CertificatesRefused(f"{setting}: {files.cert_file}: {one.subject}: {outside}")
    if files.named is not None and files.named not in chain[0].names:
        names = ", ".join(chain[0].names) or "no host"
        raise CertificatesRefused(
            f"{setting}: {files.cert_file} is for {names}; it must be for {files.named}"
        )


@contextmanager
def _naming(settings: dict[str, Path]) -> Iterator[None]:
    try:
        yield
    except (OSError, ValueError) as error:  # ssl.SSLError is an OSError
        why = getattr(error, "verify_message", None)
        text = f"the port would refuse its own certificate: {why}" if why else str(error)
        raise CertificatesRefused(f"{text} ({', '.join(settings)})") from error


def _shake_hands(server: ssl.SSLContext, client: ssl.SSLContext) -> None:
    """Does a handshake in memory. Raises ssl.SSLError if a node with these files would refuse
    itself, for example because the authority has not signed the certificate."""
    here, there = ssl.MemoryBIO(), ssl.MemoryBIO()
    ends = [
        client.wrap_bio(here, there, server_side=False),
        server.wrap_bio(there, here, server_side=True),
    ]
    # Each round answers the one before. Three are enough for any handshake.
    for _ in range(3):
        for end in ends:
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                continue
