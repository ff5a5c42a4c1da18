"""Applies changes of the configuration file while the node runs.

API keys, the secrets of the nodes and the log level change at once. Other changed settings are
logged and wait for a restart. If the file has a mistake, all of it is refused, and nothing changes.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

import structlog

from cluster.config import ApiKey, Config, ConfigError
from cluster.config.model import keys
from cluster.config_translation import secrets_of
from cluster.logging import set_log_level
from cluster.replication.peers.trust import SharedSecrets
from cluster.server.access import audit
from cluster.watched_files import WatchedFiles

log = structlog.get_logger(__name__)

API_KEYS, LOG_LEVEL = "auth.api_keys", "monitoring.log_level"
SECRETS = ("raft.secret", "raft.previous_secret")


class ConfigReload:
    """Reads the configuration again when its file changes, and applies what it can.

    `replace_keys(keys)` replaces the API keys and returns how many sessions that ended. `secrets`:
    the secrets of the nodes; None if they use none.
    """

    def __init__(
        self,
        config: Config,
        replace_keys: Callable[[Sequence[ApiKey]], int],
        secrets: SharedSecrets | None = None,
    ) -> None:
        self._config = config
        self._secrets = secrets
        self._secrets_taken = secrets_of(config.raft)
        self._replace_keys = replace_keys
        self._keys = config.auth.api_keys
        self._log_level = config.monitoring.log_level

    def start(self, files: WatchedFiles) -> None:
        """Watches the file from now on, if there is one."""
        path = self._config.file
        if path is not None:
            files.watch("the configuration", [path], self.reload)
            self._take_over()  # it may have changed since it was read

    def reload(self) -> None:
        """Reads the file again and applies it."""
        log.info("reloading the configuration", file=str(self._config.file))
        self._take_over()

    def _take_over(self) -> None:
        try:
            new = self._config.read_again()
        except ConfigError as error:
            mistakes = [str(mistake) for mistake in error.mistakes]
            log.error("the configuration was not reloaded: correct its errors", mistakes=mistakes)
            audit.keys_kept(mistakes)
            return
        if self._config.auth.enabled and new.auth.enabled:
            self._take_keys(new.auth.api_keys)
        self._take_secrets(secrets_of(new.raft))
        if new.monitoring.log_level != self._log_level:
            self._log_level = new.monitoring.log_level
            set_log_level(self._log_level)
        waiting = [path for path in keys() if self._needs_restart(path, new)]
        if waiting:
            log.warning("some changed settings require a restart of the node", settings=waiting)

    def _take_keys(self, new: tuple[ApiKey, ...]) -> None:
        if new == self._keys:
            return
        old, self._keys = self._keys, new
        audit.keys_replaced(old, new, sessions_ended=self._replace_keys(new))

    def _take_secrets(self, new: tuple[str, str]) -> None:
        if self._secrets is None or not new[0] or new == self._secrets_taken:
            return
        self._secrets_taken = new
        self._secrets.take(*new)
        accepted = "raft.secret and raft.previous_secret" if new[1] else "raft.secret"
        log.warning("raft.secret was reloaded", accepted=accepted)

    def _needs_restart(self, path: str, new: Config) -> bool:
        if path == LOG_LEVEL or (path == API_KEYS and self._config.auth.enabled):
            return False
        if path in SECRETS and self._secrets is not None and new.raft.secret is not None:
            return False
        return bool(_value(self._config, path) != _value(new, path))


def _value(config: Config, path: str) -> Any:
    group, _, key = path.partition(".")
    return getattr(getattr(config, group), key)
