"""Builds a port's TLS contexts from its certificate, its key and its certificate authority (CA).

All files are checked before any is used, both at the start and after each change. An error names
the setting and the file. If a reload fails, the port keeps its previous contexts. Servers fetch the
context for every handshake, so a successful reload takes effect immediately.
"""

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
    """The certificate files of one port."""

    group: str  # the section of the configuration that names the files: "api" or "raft"
    cert_file: Path
    key_file: Path
    ca_file: Path | None = None
    ca_key: str = "ca_file"  # the name of the setting from which `ca_file` comes
    # The node id that the certificate must list as a DNS name, or None if no name is required.
    named: str | None = None
    # Recognises a certificate that all nodes share. Such a certificate need not list `named`.
    sharing: Sharing = NOT_SHARED

    def settings(self) -> dict[str, Path]:
        """Returns each file by the name of its setting, such as "api.cert_file"."""
        found = {"cert_file": self.cert_file, "key_file": self.key_file}
        if self.ca_file is not None:
            found[self.ca_key] = self.ca_file
        return {f"{self.group}.{key}": path for key, path in found.items()}


@dataclass(frozen=True)
class _Contexts:
    """The result of reading a port's files. A reload replaces it as a whole."""

    server: ssl.SSLContext  # for incoming connections
    anyone: ssl.SSLContext  # like `server`, but never requires a client certificate
    client: ssl.SSLContext | None  # for outgoing connections
    # A file may hold several certificates. This maps the file's setting to the certificate that
    # determines when the file expires.
    expiring: dict[str, Certificate]
    names: tuple[str, ...]  # the DNS names and addresses in the port's certificate
    look: Look  # the files' metadata before they were read, for detecting changes


class PortCertificates:
    """The TLS contexts of one port.

    - `files`: the files to load.
    - `least`: the minimum TLS version.
    - `dials`: whether the node also opens connections with this certificate, as it does to other
      nodes. Both ends then require a certificate.

    Raises `CertificatesRefused` if the files cannot be used.
    """

    def __init__(
        self, files: PortFiles, *, least: ssl.TLSVersion = ssl.TLSVersion.TLSv1_2, dials: bool
    ) -> None:
        self.files = files
        self._minimum_version = least
        self._dials = dials
        self._contexts = self._read()

    @property
    def server(self) -> ssl.SSLContext:
        """The context for incoming connections."""
        return self._contexts.server

    @property
    def anyone(self) -> ssl.SSLContext:
        """The context for incoming connections that need no client certificate."""
        return self._contexts.anyone

    @property
    def client(self) -> ssl.SSLContext | None:
        """The context for outgoing connections, or None if `dials` is false."""
        return self._contexts.client

    @property
    def names(self) -> tuple[str, ...]:
        """The DNS names and addresses in the certificate."""
        return self._contexts.names

    def expiries(self) -> dict[str, datetime]:
        """Returns when each loaded certificate expires, by the name of its setting."""
        return {
            setting: certificate.not_after
            for setting, certificate in self._contexts.expiring.items()
        }

    def lifetime(self, setting: str) -> timedelta:
        """Returns the length of the validity period of the certificate loaded for `setting`."""
        certificate = self._contexts.expiring[setting]
        return certificate.not_after - certificate.not_before

    def reload(self) -> None:
        """Reloads the files. If this raises `CertificatesRefused`, the old contexts stay in use."""
        self._contexts = self._read()

    def follow(
        self,
        watched: WatchedFiles,
        loaded: Callable[[], None],
        refused: Callable[[CertificatesRefused], None] = lambda _: None,
    ) -> None:
        """Reloads the files whenever they change, and then calls `loaded` or `refused`.

        Refused files are retried each time `watched` polls them, without calling `refused` again.
        Even unchanged files can become acceptable: if this machine's clock is behind, a certificate
        that was just signed becomes valid only a little later.
        """
        needs_retry = False

        def load(on_refused: Callable[[CertificatesRefused], None]) -> None:
            nonlocal needs_retry
            needs_retry = False
            try:
                self.reload()
            except CertificatesRefused as error:
                needs_retry = True
                on_refused(error)
            else:
                loaded()

        def retry_silently() -> None:
            if needs_retry:
                load(on_refused=lambda _: None)

        watched.watch(
            f"the certificates of {self.files.group}",
            self.files.settings().values(),
            changed=lambda: load(refused),
            since=self._contexts.look,
            unchanged=retry_silently,
        )

    def _read(self) -> _Contexts:
        files = self.files
        settings = files.settings()
        look = look_at(settings.values())
        expiring, names = self._check()
        with _explaining_tls_errors(settings):
            server = self._context(ssl.PROTOCOL_TLS_SERVER)
            anyone = self._context(ssl.PROTOCOL_TLS_SERVER)
            anyone.verify_mode = ssl.CERT_NONE
            client = None
            if self._dials:
                client = self._context(ssl.PROTOCOL_TLS_CLIENT)
                _shake_hands(server, client)
        return _Contexts(server, anyone, client, expiring, names, look)

    def _check(self) -> tuple[dict[str, Certificate], tuple[str, ...]]:
        """Checks the files for errors that TLS would report late, or without naming the file.

        Returns the values for `_Contexts.expiring` and `_Contexts.names`.
        """
        files = self.files
        cert_setting, key_setting, *optional_settings = files.settings().keys()
        refusals = Refusals()
        expiring: dict[str, Certificate] = {}
        x509_chain: list[x509.Certificate] = []
        with refusals.noted():
            x509_chain = _certificates(cert_setting, files.cert_file)
            chain = [describe(certificate) for certificate in x509_chain]
            expiring[cert_setting] = min(chain, key=lambda certificate: certificate.not_after)
            _check_chain(cert_setting, files, chain)
            if self._dials:
                _check_uses(cert_setting, files, chain[0])
        with refusals.noted():
            private_key = _key(key_setting, files.key_file)
            if x509_chain and private_key.public_key() != x509_chain[0].public_key():
                raise CertificatesRefused(
                    f"{key_setting}: {files.key_file} is not the key of {files.cert_file}"
                    f" ({cert_setting})"
                )
        if files.ca_file is not None:
            with refusals.noted():
                ca_setting = optional_settings[0]
                authorities = _authorities(ca_setting, files.ca_file)
                # During a CA rotation the file has both CAs, and the old CA is allowed to expire.
                newest = max(authorities, key=lambda authority: authority.not_valid_after_utc)
                expiring[ca_setting] = describe(newest)
        refusals.raise_all()
        return expiring, chain[0].names

    def _context(self, protocol: int) -> ssl.SSLContext:
        files = self.files
        context = ssl.SSLContext(protocol)
        context.minimum_version = self._minimum_version
        context.options |= ssl.OP_NO_RENEGOTIATION
        if protocol == ssl.PROTOCOL_TLS_SERVER:
            context.num_tickets = 0  # no tickets: clients do not resume TLS sessions
        # A node id need not be a host name, so the connecting node checks the certificate's names
        # itself, in `trust.certifies`.
        context.check_hostname = False
        if files.ca_file is not None:
            context.verify_mode = ssl.CERT_REQUIRED
            # Let `ca_file` hold an intermediate CA without its root. Kubernetes' cert-manager,
            # which may write that file, does not always know the root.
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
    with _explaining_read_errors(setting, path, CERTIFICATE):
        return load_certificates(path)


def _authorities(setting: str, path: Path) -> list[x509.Certificate]:
    """Loads the CA certificates. Adds advice if cert-manager's `ca.crt` is missing or empty."""
    try:
        return _certificates(setting, path)
    except CertificatesRefused as refused:
        if path.name != "ca.crt":
            raise
        if os.path.exists(path) and os.path.getsize(path) > 0:
            raise
        raise CertificatesRefused(
            f"{refused}. Not every issuer of cert-manager writes ca.crt: set {setting} to a file"
            " with the certificate of the issuer's authority"
        ) from refused


def _key(setting: str, path: Path) -> PrivateKeyTypes:
    with _explaining_read_errors(setting, path, PRIVATE_KEY):
        pem = pem_of(path.read_bytes(), PRIVATE_KEY)
        # The caller only compares the key's public half with the certificate. So skip the
        # validation, which would block for seconds with a large RSA key.
        return serialization.load_pem_private_key(pem, None, unsafe_skip_rsa_key_validation=True)


@contextmanager
def _explaining_read_errors(setting: str, path: Path, wanted: str) -> Iterator[None]:
    """Converts read errors into a `CertificatesRefused` that names the setting and the file."""
    try:
        yield
    except OSError as error:
        raise CertificatesRefused(f"{setting}: {path}: {error.strerror}") from error
    except TypeError as error:
        # `cryptography` raises TypeError for an encrypted key without a password.
        text = (
            f"{setting}: {path} is encrypted, and a node cannot ask for the passphrase: decrypt it"
        )
        raise CertificatesRefused(text) from error
    except NotPem as error:
        raise CertificatesRefused(f"{setting}: {path} {error}") from error
    except ValueError as error:
        raise CertificatesRefused(f"{setting}: {path} contains a damaged {wanted}") from error


def _check_chain(setting: str, files: PortFiles, chain: list[Certificate]) -> None:
    """Checks that all certificates are valid now, and that the first has the required name."""
    for certificate in chain:
        problem = certificate.outside(datetime.now(UTC))
        if problem:
            raise CertificatesRefused(
                f"{setting}: {files.cert_file}: {certificate.title}: {problem}"
            )
    names = chain[0].names
    sharing = files.sharing
    if files.named is None or files.named in names:
        return
    if sharing.shared_names(names):  # a shared certificate need not list the node id
        return
    text = f"is for {', '.join(names) or 'no host'}; it must be for {files.named}"
    if sharing.wildcards and sharing.node_ids.isdisjoint(names):
        text += f", or for {' or '.join(sharing.wildcards)} if all nodes share it"
    raise CertificatesRefused(f"{setting}: {files.cert_file} {text}")


def _check_uses(setting: str, files: PortFiles, own: Certificate) -> None:
    has_both_uses = SERVER in own.uses and CLIENT in own.uses
    # A certificate that lists no uses allows every use.
    if own.uses and not has_both_uses:
        raise CertificatesRefused(
            f"{setting}: {files.cert_file} must have both usages, server auth and client auth,"
            " because nodes connect to each other"
        )


@contextmanager
def _explaining_tls_errors(settings: dict[str, Path]) -> Iterator[None]:
    """Converts TLS errors into a `CertificatesRefused` that lists the port's settings."""
    try:
        yield
    except (OSError, ValueError) as error:  # ssl.SSLError is an OSError
        why = getattr(error, "verify_message", None)
        text = f"the port would refuse its own certificate: {why}" if why else str(error)
        raise CertificatesRefused(f"{text} ({', '.join(settings)})") from error


def _shake_hands(server: ssl.SSLContext, client: ssl.SSLContext) -> None:
    """Performs a handshake between the two contexts in memory.

    Raises `ssl.SSLError` if a node would refuse its own certificate, for example because the CA did
    not sign it.
    """
    to_client = ssl.MemoryBIO()
    to_server = ssl.MemoryBIO()
    ends = [
        client.wrap_bio(to_client, to_server, server_side=False),
        server.wrap_bio(to_server, to_client, server_side=True),
    ]
    # Client and server take turns. Three rounds are enough for any handshake.
    for _ in range(3):
        for end in ends:
            try:
                end.do_handshake()
            except ssl.SSLWantReadError:
                continue
