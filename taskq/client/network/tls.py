"""The client's side of TLS: which files count, the context made of them, and its error messages.

Each file is taken from the argument, else from the url, else from the environment. Before every
connection the client checks whether the files have changed, so that a running worker takes over new
certificates.
"""

from __future__ import annotations

import os
import socket
import ssl
from collections.abc import Iterator, Mapping
from contextlib import ExitStack, contextmanager
from typing import NamedTuple

from taskq.client.network.pem_file import pem_path
from taskq.errors import ConnectionFailed
from taskq.text.pem import CERTIFICATE, PRIVATE_KEY, NotPem
from taskq.text.spelling import trimmed

# The first bytes of a TLS alert. A port that expects TLS sends one (RFC 8446, section 5.1).
TLS_ALERT = b"\x15\x03"
WANTS_TLS = "this port requires TLS: use taskqs:// instead of taskq://"
NO_TLS = "this port does not use TLS: use taskq:// instead of taskqs://"
UNHEARD = (
    " before its first answer: it may require a client certificate (cert_file, key_file), or have"
    " refused this one"
)
_WANTS_CERTIFICATE = "the node requires a client certificate: set cert_file and key_file"

# Of X509_V_ERR_... in OpenSSL's x509_vfy.h.
_OTHER_NAME = {62, 64}
_UNKNOWN_AUTHORITY = {18, 19, 20, 21}
# Errors of strict verification, which Python uses from 3.13 on: X509_V_ERR_INVALID_CA and those
# after it, to X509_V_ERR_EXTENSIONS_REQUIRE_VERSION_3.
_NOT_STRICT = range(79, 94)
# OpenSSL's reasons, as messages that say what to change.
_REASONS = {
    "WRONG_VERSION_NUMBER": NO_TLS,
    "HTTP_REQUEST": NO_TLS,
    "PACKET_LENGTH_TOO_LONG": NO_TLS,
    "RECORD_LAYER_FAILURE": NO_TLS,
    "TLSV13_ALERT_CERTIFICATE_REQUIRED": _WANTS_CERTIFICATE,
    "SSLV3_ALERT_HANDSHAKE_FAILURE": "the TLS handshake failed; if the node requires a client"
    " certificate, set cert_file and key_file",
    "TLSV1_ALERT_UNKNOWN_CA": "the node does not trust the authority that signed cert_file",
    "SSLV3_ALERT_BAD_CERTIFICATE": "the node refused cert_file",
    "SSLV3_ALERT_CERTIFICATE_EXPIRED": "cert_file has expired",
    "SSLV3_ALERT_UNSUPPORTED_CERTIFICATE": "cert_file is not a client certificate",
    "UNSUPPORTED_PROTOCOL": "the node does not support TLS 1.2 or newer",
}


class TlsRefused(ConnectionFailed):
    """TLS failed for a reason that another attempt would not remove."""


FilePath = str | os.PathLike[str]


class TlsFiles(NamedTuple):
    """Paths of PEM files: the authority that signed the nodes' certificates (None: the authorities
    that the system trusts), and the client's own certificate and key, if nodes require them."""

    ca_file: str | None = None
    cert_file: str | None = None
    key_file: str | None = None

    def over(self, other: TlsFiles) -> TlsFiles:
        """These files, completed by those of `other`. A certificate and its key come from the same
        source."""
        pair = self if self.cert_file or self.key_file else other
        return TlsFiles(self.ca_file or other.ca_file, pair.cert_file, pair.key_file)


class _Names(NamedTuple):
    """The name of each file's setting in messages: an argument, or a variable."""

    ca_file: str
    cert_file: str
    key_file: str


NO_FILES = TlsFiles()
# Setting -> variable of the environment.
VARIABLES = {name: f"TASKQ_{name.upper()}" for name in TlsFiles._fields}


def given_tls(
    context: ssl.SSLContext | None,
    ca_file: FilePath | None,
    cert_file: FilePath | None,
    key_file: FilePath | None,
) -> TlsFiles | ssl.SSLContext:
    """The arguments of a client. Raises ValueError if there are both a context and files."""
    paths = (ca_file, cert_file, key_file)
    files = TlsFiles(*(os.fspath(path) if path else None for path in paths))
    if context is not None and any(files):
        raise ValueError("ssl_context: cannot be combined with ca_file, cert_file or key_file")
    return context or files


class ClientTls:
    """Makes the context for each connection. Raises ValueError if a file cannot be used."""

    def __init__(
        self, given: TlsFiles | ssl.SSLContext, in_url: TlsFiles, env: Mapping[str, str]
    ) -> None:
        self._files = TlsFiles()
        self._names = _Names(*TlsFiles._fields)
        self._seen: object = None
        self._context: ssl.SSLContext | None = None
        if isinstance(given, ssl.SSLContext):
            self._context = given
            return
        named = TlsFiles(*(trimmed(env.get(name, "")) or None for name in VARIABLES.values()))
        here = given.over(in_url)
        files = here.over(named)
        self._names = _names(here)
        if files.key_file and not files.cert_file:
            raise ValueError(f"{self._names.key_file}: requires {self._names.cert_file}")
        self._files = TlsFiles(*(path and os.path.expanduser(path) for path in files))
        if any(files):
            self._seen = self._look()
            self._context = _context(self._files, self._names)

    def context(self) -> ssl.SSLContext:
        """The context for one connection. If the files have changed and can be used, it is new."""
        if self._context is None:
            self._context = _default_context()
        if any(self._files) and (seen := self._look()) != self._seen:
            try:
                self._context = _context(self._files, self._names)
            except ValueError:
                return self._context  # perhaps half-written: checked again for the next connection
            self._seen = seen
        return self._context

    def _look(self) -> object:
        return tuple(_looks(path) for path in self._files if path)


def _looks(path: str) -> tuple[int, ...] | None:
    try:
        seen = os.stat(path)
    except OSError:
        return None
    return seen.st_ino, seen.st_size, seen.st_mtime_ns


def _names(here: TlsFiles) -> _Names:
    """`here`: the files that do not come from the environment."""
    pair = bool(here.cert_file or here.key_file)
    named = zip(TlsFiles._fields, (bool(here.ca_file), pair, pair), strict=True)
    return _Names(*(name if given else VARIABLES[name] for name, given in named))


def _context(files: TlsFiles, names: _Names) -> ssl.SSLContext:
    """A context for TLS 1.2 or newer that verifies the node's name."""
    with ExitStack() as stack:
        wanted = (CERTIFICATE, CERTIFICATE, PRIVATE_KEY)
        ca, cert, key = (
            path and stack.enter_context(_pem(name, path, kind))
            for name, path, kind in zip(names, files, wanted, strict=True)
        )
        try:
            context = _default_context(ca)
        except OSError:  # ssl.SSLError is one
            text = f"{names.ca_file}: {files.ca_file} contains a damaged certificate"
            raise ValueError(text) from None
        if cert:
            _show(context, cert, key, files, names)
    return context


@contextmanager
def _pem(name: str, path: str, wanted: str) -> Iterator[str]:
    """The path of a file that OpenSSL can read, with the same content."""
    with ExitStack() as stack:
        try:
            found = stack.enter_context(pem_path(path, wanted))
        except OSError as error:
            raise ValueError(f"{name}: {path}: {error.strerror}") from None
        except NotPem as error:
            raise ValueError(f"{name}: {path} {error}") from None
        yield found


def _show(
    context: ssl.SSLContext, cert: str, key: str | None, files: TlsFiles, names: _Names
) -> None:
    """Adds the client's certificate to the context."""
    try:
        context.load_cert_chain(cert, key, _no_password)
    except _Encrypted:
        raise ValueError(
            f"{names.key_file}: the key is encrypted, and taskq cannot ask for the passphrase;"
            " `openssl pkey -in FILE -out NEW` writes it without one"
        ) from None
    except OSError as error:
        what = getattr(error, "reason", None) or "not PEM"
        where = f"{names.cert_file}, {names.key_file}"
        text = f"{where}: {files.cert_file} and {files.key_file or 'its key'}"
        raise ValueError(f"{text} are not a certificate and its key ({what})") from None


def _default_context(ca: str | None = None) -> ssl.SSLContext:
    """Python's default context, with TLS 1.2 as the minimum: some systems allow older versions."""
    context = ssl.create_default_context(cafile=ca)
    context.minimum_version = max(context.minimum_version, ssl.TLSVersion.TLSv1_2)
    # As from Python 3.13 on: the authority need not be a root.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    return context


class _Encrypted(Exception):
    """The key wants a passphrase."""


def _no_password() -> bytes:
    # Without it OpenSSL would ask at the terminal.
    raise _Encrypted


def failure(error: OSError, host: str) -> ConnectionFailed:
    """The exception for a failed connection to `host`: TlsRefused if TLS is the reason."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return TlsRefused(_of_certificate(error, host))
    if isinstance(error, ssl.SSLError) and error.reason in _REASONS:
        return TlsRefused(_REASONS[error.reason])
    if isinstance(error, ssl.SSLError):
        return ConnectionFailed(f"TLS failed: {error.reason or error.strerror or error}")
    return ConnectionFailed(_in_words(error))


def _in_words(error: OSError) -> str:
    """The system's message. That of asyncio would repeat the address."""
    # Resolvers and Windows have error numbers of their own, which `os.strerror` does not know.
    has_own_number = isinstance(error, socket.gaierror) or getattr(error, "winerror", None)
    if has_own_number or error.errno is None or error.errno <= 0:
        return error.strerror or str(error) or "closed by the node"
    return os.strerror(error.errno)


def _of_certificate(error: ssl.SSLCertVerificationError, host: str) -> str:
    if error.verify_code in _OTHER_NAME:
        return f"the node's certificate is not for {host!r}, the host of this connection"
    if error.verify_code in _UNKNOWN_AUTHORITY:
        return (
            "the node's certificate is not signed by an authority that this client trusts: "
            f"set ca_file ({VARIABLES['ca_file']})"
        )
    if error.verify_code in _NOT_STRICT:
        return (
            "Python 3.13 and newer refuse the node's certificate or that of its authority"
            f" ({error.verify_message}): create a new authority and new certificates, for example"
            " with `taskq certs init` in a new folder"
        )
    return f"the node's certificate was refused: {error.verify_message}"
