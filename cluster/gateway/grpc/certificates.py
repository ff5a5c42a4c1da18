"""The certificates that the gRPC port presents."""

from __future__ import annotations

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
    """What the port shows. Changed files are read again, and used from the next handshake on."""

    def __init__(self, certificates: PortCertificates) -> None:
        self._certificates = certificates
        self._newest = _read(certificates.files)
        self._given = self._newest
        has_authority = certificates.files.ca_file is not None
        self.credentials = grpc.dynamic_ssl_server_credentials(
            self._newest,
            cast("Callable[[], grpc.ServerCertificateConfiguration]", self._fetch),
            require_client_authentication=has_authority,
        )

    def watch(self, files: WatchedFiles) -> None:
        """Follows the files."""
        self._certificates.follow(files, self._renew)  # the node logs refusals

    def _renew(self) -> None:
        with suppress(OSError, ValueError):  # the files have changed again
            self._newest = _read(self._certificates.files)

    def _fetch(self) -> grpc.ServerCertificateConfiguration | None:
        """Called at each handshake, by a thread of gRPC's: what is new, or None."""
        newest = self._newest
        if newest is self._given:
            return None
        self._given = newest
        return newest


def _read(files: PortFiles) -> grpc.ServerCertificateConfiguration:
    pair = (_pem(files.key_file, PRIVATE_KEY), _pem(files.cert_file, CERTIFICATE))
    if kind := unusual_key(pair[1]):
        log.warning(
            "most gRPC clients cannot connect with this kind of key: use RSA, or ECDSA with P-256"
            " or P-384",
            setting="api.key_file",
            kind=kind,
        )
    authority = None if files.ca_file is None else _pem(files.ca_file, CERTIFICATE)
    return grpc.ssl_server_certificate_configuration([pair], authority)


def _pem(path: Path, wanted: str) -> bytes:
    return pem_of(path.read_bytes(), wanted)
