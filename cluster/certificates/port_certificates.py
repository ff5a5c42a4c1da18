"""The certificate of a port and the authority that it trusts, as TLS contexts.

All files are read and checked before any is used, at the start and whenever they change. If one
cannot be used, the error names its setting and file, and the port goes on with the former files.
Every handshake asks for the context, so it always uses the newest.
"""

from __future__ import annotations

import os
import ssl
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from datetime import UTC, datetime, timedelta
from pathlib import Path

from cryptography import x509
from cryptography.hazmat.primitives import serialization
from cryptography.hazmat.primitives.asymmetric.types import PrivateKeyTypes

from cluster.certificates.certificate import (
    CLIENT,
    SERVER,
    Certificate,
    describe,
    load_certificates,
)
from cluster.certificates.errors import CertificatesRefused, Refusals
from cluster.certificates.sharing import NOT_SHARED, Sharing
from cluster.watched_files import Look, WatchedFiles, look_at
from taskq.client.network.pem_file import pem_path
from taskq.text.pem import CERTIFICATE, PRIVATE_KEY, NotPem, pem_of


@dataclass(frozen=True)
class PortFiles:
    """The files of one port. `group`: the group of their settings. `ca_key`: the name of the
    setting of `ca_file`. `named`: a DNS name that the certificate must have, unless `sharing`
    finds that all nodes share it."""

    group: str
    cert_file: Path
    key_file: Path
    ca_file: Path | None = None
    ca_key: str = "ca_file"
    named: str | None = None
    sharing: Sharing = NOT_SHARED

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
    # Setting -> the certificate in its file that decides when the file expires.
    expiring: dict[str, Certificate]
    names: tuple[str, ...]
    look: Look


class PortCertificates:
    """The TLS contexts of one port, which `reload` makes again from their files.

    With `dials` there is a context for outgoing connections, too, and both ends require a
    certificate of the other. Raises CertificatesRefused.
    """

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
    def names(self) -> tuple[str, ...]:
        """The DNS names and addresses in the certificate."""
        return self._contexts.names

    def expiries(self) -> dict[str, datetime]:
        """Setting -> when the certificate in use expires."""
        return {setting: one.not_after for setting, one in self._contexts.expiring.items()}

    def lifetime(self, setting: str) -> timedelta:
        """For how long the certificate of `expiries` was issued."""
        one = self._contexts.expiring[setting]
        return one.not_after - one.not_before

    def reload(self) -> None:
        """Loads the files again. If they cannot be used, raises CertificatesRefused and changes
        nothing."""
        self._contexts = self._read()

    def follow(
        self,
        watched: WatchedFiles,
        loaded: Callable[[], None],
        refused: Callable[[CertificatesRefused], None] = lambda _: None,
    ) -> None:
        """Loads the files whenever they change, and calls one of the two functions.

        Refused files are tried again in silence: cert-manager dates a certificate from the second
        in which it is signed, and this machine's clock may not be there yet."""
        pending = False

        def load(tell: Callable[[CertificatesRefused], None]) -> None:
            nonlocal pending
            pending = False
            try:
                self.reload()
            except CertificatesRefused as error:
                pending = True
                tell(error)
            else:
                loaded()

        watched.watch(
            f"the certificates of {self.files.group}",
            self.files.settings().values(),
            lambda: load(refused),
            self._contexts.look,
            unchanged=lambda: load(lambda _: None) if pending else None,
        )

    def _read(self) -> _Contexts:
        files = self.files
        settings = files.settings()
        look = look_at(settings.values())
        expiring, names = self._check()
        with _naming(settings):
            server = self._context(ssl.PROTOCOL_TLS_SERVER)
            anyone = self._context(ssl.PROTOCOL_TLS_SERVER)
            anyone.verify_mode = ssl.CERT_NONE
            client = None
            if self._dials:
                client = self._context(ssl.PROTOCOL_TLS_CLIENT)
                _shake_hands(server, client)
        return _Contexts(server, anyone, client, expiring, names, look)

    def _check(self) -> tuple[dict[str, Certificate], tuple[str, ...]]:
        """Finds errors that TLS would report only later, or without naming the file. Returns
        `_Contexts.expiring`, and the names in the port's certificate."""
        files = self.files
        cert, key, *ca = files.settings()
        refusals = Refusals()
        expiring: dict[str, Certificate] = {}
        shown: list[x509.Certificate] = []
        with refusals.noted():
            shown = _certificates(cert, files.cert_file)
            chain = [describe(one) for one in shown]
            expiring[cert] = min(chain, key=lambda one: one.not_after)
            _check_chain(cert, files, chain)
            if self._dials:
                _check_uses(cert, files, chain[0])
        with refusals.noted():
            private = _key(key, files.key_file)
            if shown and private.public_key() != shown[0].public_key():
                text = f"{key}: {files.key_file} is not the key of {files.cert_file} ({cert})"
                raise CertificatesRefused(text)
        if files.ca_file is not None:
            with refusals.noted():
                authorities = _authorities(ca[0], files.ca_file)
                # While an authority is replaced, the file has two. The old one may expire.
                expiring[ca[0]] = describe(
                    max(authorities, key=lambda one: one.not_valid_after_utc)
                )
        refusals.raise_all()
        return expiring, chain[0].names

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
            # The authority need not be a root: cert-manager writes the highest one that it knows.
            context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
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


def _authorities(setting: str, path: Path) -> list[x509.Certificate]:
    try:
        return _certificates(setting, path)
    except CertificatesRefused as refused:
        if path.name != "ca.crt" or (os.path.exists(path) and os.path.getsize(path)):
            raise
        raise CertificatesRefused(
            f"{refused}. Not every issuer of cert-manager writes ca.crt: set {setting} to a file"
            " with the certificate of the issuer's authority"
        ) from refused


def _key(setting: str, path: Path) -> PrivateKeyTypes:
    with _reading(setting, path, PRIVATE_KEY):
        pem = pem_of(path.read_bytes(), PRIVATE_KEY)
        # Only its public half is used here. Validating a large RSA key stops the loop for seconds.
        return serialization.load_pem_private_key(pem, None, unsafe_skip_rsa_key_validation=True)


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
            raise CertificatesRefused(f"{setting}: {files.cert_file}: {one.title}: {outside}")
    names, sharing = chain[0].names, files.sharing
    if files.named is None or files.named in names or sharing.shared_names(names):
        return
    text = f"is for {', '.join(names) or 'no host'}; it must be for {files.named}"
    if sharing.wildcards and sharing.node_ids.isdisjoint(names):
        text += f", or for {' or '.join(sharing.wildcards)} if all nodes share it"
    raise CertificatesRefused(f"{setting}: {files.cert_file} {text}")


def _check_uses(setting: str, files: PortFiles, own: Certificate) -> None:
    if own.uses and not {SERVER, CLIENT} <= {*own.uses}:
        raise CertificatesRefused(
            f"{setting}: {files.cert_file} must have both usages, server auth and client auth,"
            " because nodes connect to each other"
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
