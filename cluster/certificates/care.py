"""Looks after the certificates of a running node: loads changed files, warns before they expire."""

from __future__ import annotations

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

# Time enough to get a new certificate by hand, holidays included.
WARN_BEFORE = timedelta(days=14)
# How often expiry is checked (seconds), and how often a warning is repeated.
LOOK_SECS = 3600.0
AGAIN = timedelta(days=1)


def _utc_now() -> datetime:
    return datetime.now(UTC)


def _warning_time(lifetime: timedelta) -> timedelta:
    """A program renews short-lived certificates; cert-manager does when a third is left."""
    return WARN_BEFORE if lifetime > 2 * WARN_BEFORE else lifetime / 4


class CertificateCare:
    """Gives the ports their present TLS contexts, and watches the files behind them.

    `api` and `raft`: the certificates of these ports, or None. `now()`: the wall clock.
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
        self._told: dict[str, datetime] = {}  # setting -> when its last warning was logged
        self._timer: asyncio.TimerHandle | None = None

    @property
    def for_clients(self) -> Callable[[], ssl.SSLContext] | None:
        """Returns the TLS context for handshakes with clients. None if the port has no TLS."""
        api = self._api
        return None if api is None else lambda: api.server

    @property
    def for_anyone(self) -> Callable[[], ssl.SSLContext] | None:
        """The same for a port that requires no certificate of its clients."""
        api = self._api
        return None if api is None else lambda: api.anyone

    def start(self, files: WatchedFiles) -> None:
        """From now on changed files are loaded, and expiry is checked."""
        for port in self.ports:
            port.follow(files, partial(self._loaded, port), partial(self._refused, port))
        if self.ports:
            self._look()

    def stop(self) -> None:
        """Stops checking expiry."""
        if self._timer is not None:
            self._timer.cancel()

    def _refused(self, port: PortCertificates, refused: CertificatesRefused) -> None:
        log.error(
            "the new certificates were refused and the old ones stay in use: correct the files",
            group=port.files.group,
            why=str(refused),
        )

    def _loaded(self, port: PortCertificates) -> None:
        ends = {setting: f"{end:%Y-%m-%d}" for setting, end in port.expiries().items()}
        log.info("the certificates were reloaded", group=port.files.group, expire=ends)
        for setting in ends:
            self._told.pop(setting, None)
        self.warn()

    def _look(self) -> None:
        self.warn()
        self._timer = self._loop.call_later(LOOK_SECS, self._look)

    def warn(self) -> None:
        """Warns of certificates that expire soon or have expired, once a day each."""
        now = self._now()
        for port in self.ports:
            for setting, end in port.expiries().items():
                told = self._told.get(setting)
                before = _warning_time(port.lifetime(setting))
                if end - now > before or (told is not None and now - told < AGAIN):
                    continue
                self._told[setting] = now
                if end <= now:
                    text = "a certificate has expired, and new connections fail: replace its file"
                else:
                    text = "a certificate expires soon: replace its file"
                days = round((end - now) / timedelta(days=1), 1)
                log.warning(text, setting=setting, expires=f"{end:%Y-%m-%d %H:%M} UTC", days=days)
