"""Reloads a running node's certificates when their files change, and warns before they expire."""

import asyncio
import ssl
from collections.abc import Callable
from datetime import UTC, datetime, timedelta
from functools import partial
from typing import TYPE_CHECKING

import structlog

from cluster.certificates.errors import CertificatesRefused
from cluster.watched_files import WatchedFiles

if TYPE_CHECKING:
    from cluster.certificates.port_certificates import PortCertificates

log = structlog.get_logger(__name__)

# Two weeks are enough to get a new certificate by hand, even during holidays.
WARN_BEFORE = timedelta(days=14)
LOOK_SECS = 3600.0  # the time between checks for expiry
_WARNING_INTERVAL = timedelta(days=1)  # the time until a warning is repeated


def _utc_now() -> datetime:
    return datetime.now(UTC)


def _warning_time(lifetime: timedelta) -> timedelta:
    """Returns how long before a certificate's expiry the warnings start."""
    if lifetime > 2 * WARN_BEFORE:
        return WARN_BEFORE
    # Such a short-lived certificate is probably renewed automatically, so warn only if the renewal
    # is overdue. Kubernetes' cert-manager renews when a third of the lifetime is left.
    return lifetime / 4


class CertificateCare:
    """Provides the current TLS contexts of a node's ports, and watches their certificates.

    - `api`: the certificates of the client ports, or None without TLS.
    - `raft`: the certificates of the Raft port, or None without TLS.
    - `now`: returns the current time.
    """

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        api: PortCertificates | None,
        raft: PortCertificates | None,
        now: Callable[[], datetime] = _utc_now,
    ) -> None:
        self.ports = [port for port in (api, raft) if port is not None]
        self._api = api
        self._loop = loop
        self._now = now
        self._warned_at: dict[str, datetime] = {}  # setting -> when its last warning was logged
        self._timer: asyncio.TimerHandle | None = None

    @property
    def for_clients(self) -> Callable[[], ssl.SSLContext] | None:
        """A function that returns the current TLS context for clients, or None without TLS."""
        api = self._api
        return None if api is None else lambda: api.server

    @property
    def for_anyone(self) -> Callable[[], ssl.SSLContext] | None:
        """Like `for_clients`, but the context never requires a client certificate."""
        api = self._api
        return None if api is None else lambda: api.anyone

    def start(self, files: WatchedFiles) -> None:
        """Starts reloading changed files and checking for expiry."""
        for port in self.ports:
            port.follow(files, partial(self._on_loaded, port), partial(self._on_refused, port))
        if self.ports:
            self._check_periodically()

    def stop(self) -> None:
        """Stops checking expiry."""
        if self._timer is not None:
            self._timer.cancel()

    def _on_refused(self, port: PortCertificates, refused: CertificatesRefused) -> None:
        log.error(
            "the new certificates were refused and the old ones stay in use: correct the files",
            group=port.files.group,
            why=str(refused),
        )

    def _on_loaded(self, port: PortCertificates) -> None:
        expiry_dates = {
            setting: f"{expiry:%Y-%m-%d}" for setting, expiry in port.expiries().items()
        }
        log.info("the certificates were reloaded", group=port.files.group, expire=expiry_dates)
        for setting in expiry_dates:
            self._warned_at.pop(setting, None)
        self.warn()

    def _check_periodically(self) -> None:
        self.warn()
        self._timer = self._loop.call_later(LOOK_SECS, self._check_periodically)

    def warn(self) -> None:
        """Warns of certificates that expire soon or have expired, once a day each."""
        now = self._now()
        for port in self.ports:
            for setting, expiry in port.expiries().items():
                if expiry - now > _warning_time(port.lifetime(setting)):
                    continue
                warned_at = self._warned_at.get(setting)
                if warned_at is not None and now - warned_at < _WARNING_INTERVAL:
                    continue
                self._warned_at[setting] = now
                if expiry <= now:
                    text = "a certificate has expired, and new connections fail: replace its file"
                else:
                    text = "a certificate expires soon: replace its file"
                days = round((expiry - now) / timedelta(days=1), 1)
                log.warning(
                    text, setting=setting, expires=f"{expiry:%Y-%m-%d %H:%M} UTC", days=days
                )
