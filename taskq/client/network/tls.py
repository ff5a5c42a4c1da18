"""Builds a client's TLS context, and turns TLS errors into helpful messages.

The paths of the certificate files can come from the client's arguments, its URL or the environment,
in that order of precedence. Before each connection, the client checks whether the files have
changed. A running worker therefore picks up renewed certificates.
"""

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
# Error messages for a URL with the wrong scheme.
WANTS_TLS = "this port requires TLS: use taskqs:// instead of taskq://"
NO_TLS = "this port does not use TLS: use taskq:// instead of taskqs://"
# Completes the error message "closed by the node". It is used if a node closes a TLS connection
# before its first reply.
EARLY_CLOSE_HINT = (
    " before its first answer: it may require a client certificate (cert_file, key_file), or have"
    " refused this one"
)
_WANTS_CERTIFICATE = "the node requires a client certificate: set cert_file and key_file"
# The fixed parts of messages that vary. `is_tls_error` searches for them.
_TLS_FAILED = "TLS failed"
_NODE_CERTIFICATE = "the node's certificate"

# Verification errors, from the X509_V_ERR constants in OpenSSL's x509_vfy.h.
_NAME_MISMATCH = {62, 64}
_UNKNOWN_AUTHORITY = {18, 19, 20, 21}
# The errors of strict verification, which Python uses from 3.13 on. They range from
# X509_V_ERR_INVALID_CA to X509_V_ERR_EXTENSIONS_REQUIRE_VERSION_3.
_STRICT_CHECK_FAILED = range(79, 94)
# Maps OpenSSL's reason codes to messages that tell the user what to change.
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
    """TLS has failed for a reason that a retry would not fix."""


FilePath = str | os.PathLike[str]


class TlsFiles(NamedTuple):
    """The paths of a client's PEM files.

    - `ca_file`: the authority that signed the nodes' certificates. If it is None, the system's
      authorities are trusted.
    - `cert_file`, `key_file`: the client's own certificate and key, if the nodes require them.
    """

    ca_file: str | None = None
    cert_file: str | None = None
    key_file: str | None = None

    def over(self, other: TlsFiles) -> TlsFiles:
        """Returns these paths, with missing paths taken from `other`.

        The certificate and its key must match, so both come from `self` or both from `other`.
        """
        pair = self if self.cert_file or self.key_file else other
        return TlsFiles(self.ca_file or other.ca_file, pair.cert_file, pair.key_file)


class _SettingNames(NamedTuple):
    """The argument or environment variable that set each file, for use in error messages."""

    ca_file: str
    cert_file: str
    key_file: str


NO_FILES = TlsFiles()
# Maps each setting to its environment variable.
VARIABLES = {name: f"TASKQ_{name.upper()}" for name in TlsFiles._fields}


def given_tls(
    context: ssl.SSLContext | None,
    ca_file: FilePath | None,
    cert_file: FilePath | None,
    key_file: FilePath | None,
) -> TlsFiles | ssl.SSLContext:
    """Combines a client's TLS arguments into either a context or a set of files.

    Raises ValueError if both were passed.
    """
    paths = (ca_file, cert_file, key_file)
    files = TlsFiles(*(os.fspath(path) if path else None for path in paths))
    if context is not None and any(files):
        raise ValueError("ssl_context: cannot be combined with ca_file, cert_file or key_file")
    return context or files


class ClientTls:
    """Supplies the TLS context for each connection.

    - `arguments`: the files or the context that the user passed to the client.
    - `in_url`: the files that the client's URL names.
    - `env`: the environment variables.

    The constructor raises ValueError if a file cannot be used.
    """

    def __init__(
        self, arguments: TlsFiles | ssl.SSLContext, in_url: TlsFiles, env: Mapping[str, str]
    ) -> None:
        self._files = TlsFiles()
        self._names = _SettingNames(*TlsFiles._fields)
        # The fingerprints of the files when they were last loaded.
        self._loaded_fingerprints: object = None
        self._context: ssl.SSLContext | None = None
        if isinstance(arguments, ssl.SSLContext):
            self._context = arguments
            return
        env_paths = [trimmed(env.get(variable, "")) or None for variable in VARIABLES.values()]
        explicit = arguments.over(in_url)
        files = explicit.over(TlsFiles(*env_paths))
        self._names = _setting_names(explicit)
        if files.key_file and not files.cert_file:
            raise ValueError(f"{self._names.key_file}: requires {self._names.cert_file}")
        self._files = TlsFiles(*(os.path.expanduser(path) if path else None for path in files))
        if any(files):
            self._loaded_fingerprints = self._fingerprints()
            self._context = _context(self._files, self._names)

    def context(self) -> ssl.SSLContext:
        """Returns the context for a new connection, and reloads the files if they have changed."""
        if self._context is None:
            self._context = _default_context()
        if not any(self._files):
            return self._context
        fingerprints = self._fingerprints()
        if fingerprints != self._loaded_fingerprints:
            try:
                self._context = _context(self._files, self._names)
            except ValueError:
                # A file may be half-written. Keep the old context, and try again next time.
                return self._context
            self._loaded_fingerprints = fingerprints
        return self._context

    def _fingerprints(self) -> object:
        return tuple(_fingerprint(path) for path in self._files if path)


def _fingerprint(path: str) -> tuple[int, ...] | None:
    """Returns a value that changes whenever the file does, or None if it is inaccessible."""
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_mtime_ns


def _setting_names(explicit: TlsFiles) -> _SettingNames:
    """Returns the names for error messages. `explicit` has the files from arguments and URL."""
    ca_name = "ca_file" if explicit.ca_file else VARIABLES["ca_file"]
    if explicit.cert_file or explicit.key_file:
        return _SettingNames(ca_name, "cert_file", "key_file")
    return _SettingNames(ca_name, VARIABLES["cert_file"], VARIABLES["key_file"])


def parse_variable_error(message: str) -> tuple[str, str] | None:
    """Splits an error from `ClientTls`, such as "NAME1, NAME2: problem", into names and problem.

    Returns None unless the names are those of the environment variables for TLS.
    """
    names, _, problem = message.partition(": ")
    if problem and set(names.split(", ")) <= set(VARIABLES.values()):
        return names, problem
    return None


def _context(files: TlsFiles, names: _SettingNames) -> ssl.SSLContext:
    """Builds a context that requires TLS 1.2 or newer, and verifies the node's name."""
    with ExitStack() as stack:

        def plain_pem(name: str, path: str | None, wanted: str) -> str | None:
            return stack.enter_context(_pem(name, path, wanted)) if path else None

        ca = plain_pem(names.ca_file, files.ca_file, CERTIFICATE)
        cert = plain_pem(names.cert_file, files.cert_file, CERTIFICATE)
        key = plain_pem(names.key_file, files.key_file, PRIVATE_KEY)
        try:
            context = _default_context(ca)
        except OSError:  # This includes ssl.SSLError.
            text = f"{names.ca_file}: {files.ca_file} contains a damaged certificate"
            raise ValueError(text) from None
        if cert:
            _load_client_certificate(context, cert, key, files, names)
    return context


@contextmanager
def _pem(name: str, path: str, wanted: str) -> Iterator[str]:
    """Wraps `pem_path`, and turns its errors into a ValueError for the setting `name`."""
    with ExitStack() as stack:
        try:
            plain_path = stack.enter_context(pem_path(path, wanted))
        except OSError as error:
            raise ValueError(f"{name}: {path}: {error.strerror}") from None
        except NotPem as error:
            raise ValueError(f"{name}: {path} {error}") from None
        yield plain_path


def _load_client_certificate(
    context: ssl.SSLContext, cert: str, key: str | None, files: TlsFiles, names: _SettingNames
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
        reason = getattr(error, "reason", None) or "not PEM"
        settings = f"{names.cert_file}, {names.key_file}"
        text = f"{settings}: {files.cert_file} and {files.key_file or 'its key'}"
        raise ValueError(f"{text} are not a certificate and its key ({reason})") from None


def _default_context(ca: str | None = None) -> ssl.SSLContext:
    """Returns Python's default context, but never allows a version older than TLS 1.2."""
    context = ssl.create_default_context(cafile=ca)
    context.minimum_version = max(context.minimum_version, ssl.TLSVersion.TLSv1_2)
    return context


class _Encrypted(Exception):
    """The private key is protected by a passphrase."""


def _no_password() -> bytes:
    # Without this callback, OpenSSL would prompt for the passphrase on the terminal.
    raise _Encrypted


def failure(error: OSError, host: str) -> ConnectionFailed:
    """Converts an error from connecting to `host`. Permanent TLS errors become TlsRefused."""
    if isinstance(error, ssl.SSLCertVerificationError):
        return TlsRefused(_certificate_message(error, host))
    if isinstance(error, ssl.SSLError) and error.reason in _REASONS:
        return TlsRefused(_REASONS[error.reason])
    if isinstance(error, ssl.SSLError):
        return ConnectionFailed(f"{_TLS_FAILED}: {error.reason or error.strerror or error}")
    return ConnectionFailed(_system_message(error))


def _system_message(error: OSError) -> str:
    """Returns the system's message for an error. asyncio's message would repeat the address."""
    # Resolvers and Windows have error numbers of their own, which `os.strerror` does not know.
    has_own_number = isinstance(error, socket.gaierror) or getattr(error, "winerror", None)
    if has_own_number or error.errno is None or error.errno <= 0:
        return error.strerror or str(error) or "closed by the node"
    return os.strerror(error.errno)


def is_tls_error(message: str) -> bool:
    """Returns whether a connection error contains one of this module's messages about TLS."""
    texts = (*_REASONS.values(), WANTS_TLS, EARLY_CLOSE_HINT, _TLS_FAILED, _NODE_CERTIFICATE)
    return any(text in message for text in texts)


def _certificate_message(error: ssl.SSLCertVerificationError, host: str) -> str:
    if error.verify_code in _NAME_MISMATCH:
        return f"{_NODE_CERTIFICATE} is not for {host!r}, the host of this connection"
    if error.verify_code in _UNKNOWN_AUTHORITY:
        return (
            f"{_NODE_CERTIFICATE} is not signed by an authority that this client trusts: "
            f"set ca_file ({VARIABLES['ca_file']})"
        )
    if error.verify_code in _STRICT_CHECK_FAILED:
        return (
            f"Python 3.13 and newer refuse {_NODE_CERTIFICATE} or that of its authority"
            f" ({error.verify_message}): create a new authority and new certificates, for example"
            " with `taskq certs init` in a new folder"
        )
    return f"{_NODE_CERTIFICATE} was refused: {error.verify_message}"
