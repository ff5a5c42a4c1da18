"""Gives the gRPC server the certificates of the gateway's ports. It is imported only with TLS."""

from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import cast

import grpc
import structlog

from cluster.certificates.certificate import unusual_key
from cluster.certificates.port_certificates import PortCertificates, PortFiles
from cluster.watched_files import WatchedFiles
from taskq.text.pem import CERTIFICATE, PRIVATE_KEY, pem_of

log = structlog.get_logger(__name__)


class GrpcCertificates:
    """Supplies the server's TLS credentials, and updates them when the files change."""

    def __init__(self, certificates: PortCertificates) -> None:
        self._certificates = certificates
        self._newest = _configuration_of(certificates.files)
        self._in_use = self._newest
        has_authority = certificates.files.ca_file is not None
        self.credentials = grpc.dynamic_ssl_server_credentials(
            self._newest,
            cast("Callable[[], grpc.ServerCertificateConfiguration]", self._fetch),
            require_client_authentication=has_authority,
        )

    def watch(self, files: WatchedFiles) -> None:
        """Starts watching the certificate files for changes."""
        # Unusable files are ignored here, because the node's process already logs them.
        self._certificates.follow(files, self._renew)

    def _renew(self) -> None:
        # Reading can fail if the files have changed again. The previous configuration then stays.
        with suppress(OSError, ValueError):
            self._newest = _configuration_of(self._certificates.files)

    def _fetch(self) -> grpc.ServerCertificateConfiguration | None:
        """Returns the new certificate configuration, or None if it has not changed.

        grpcio calls this from its own thread before each handshake.
        """
        newest = self._newest
        if newest is self._in_use:
            return None
        self._in_use = newest
        return newest


def _configuration_of(files: PortFiles) -> grpc.ServerCertificateConfiguration:
    """Reads the certificate files, and warns about a key that most clients cannot use."""
    private_key = _pem(files.key_file, PRIVATE_KEY)
    certificate = _pem(files.cert_file, CERTIFICATE)
    if kind := unusual_key(certificate):
        log.warning(
            "most gRPC clients cannot connect with this kind of key: use RSA, or ECDSA with P-256"
            " or P-384",
            setting="api.key_file",
            kind=kind,
        )
    authority = None if files.ca_file is None else _pem(files.ca_file, CERTIFICATE)
    return grpc.ssl_server_certificate_configuration([(private_key, certificate)], authority)


def _pem(path: Path, wanted: str) -> bytes:
    return pem_of(path.read_bytes(), wanted)
