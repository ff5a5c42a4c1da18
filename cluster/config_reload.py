"""Applies changes of the configuration file while the node runs.

Three things change immediately: the API keys, the log level, and the secrets with which nodes
authenticate each other. Other changes are logged, and take effect after a restart. If the file has
any error, nothing changes.
"""

from collections.abc import Callable, Sequence

import structlog

from cluster.config import ApiKey, Config, ConfigError
from cluster.config.model import keys
from cluster.config_translation import secrets_of
from cluster.logging import set_log_level
from cluster.replication.peers.trust import SharedSecrets
from cluster.server.access import audit
from cluster.watched_files import WatchedFiles

log = structlog.get_logger(__name__)

API_KEYS = "auth.api_keys"
LOG_LEVEL = "monitoring.log_level"
SECRETS = ("raft.secret", "raft.previous_secret")


class ConfigReload:
    """Reloads the configuration when its file changes.

    - `config`: the configuration with which the node started.
    - `replace_keys`: installs new API keys, and returns how many sessions were closed as a result.
    - `secrets`: the secrets of the Raft port, or None if the nodes use no secret.
    """

    def __init__(
        self,
        config: Config,
        replace_keys: Callable[[Sequence[ApiKey]], int],
        secrets: SharedSecrets | None = None,
    ) -> None:
        self._config = config
        self._secrets = secrets
        self._secrets_in_use = secrets_of(config.raft)
        self._replace_keys = replace_keys
        self._keys = config.auth.api_keys
        self._log_level = config.monitoring.log_level

    def start(self, files: WatchedFiles) -> None:
        """Starts watching the configuration file, if there is one."""
        path = self._config.file
        if path is not None:
            files.watch("the configuration", [path], self.reload)
            self._apply_file()  # the file may have changed while the node was starting

    def reload(self) -> None:
        """Reads the file again and applies it."""
        log.info("reloading the configuration", file=str(self._config.file))
        self._apply_file()

    def _apply_file(self) -> None:
        try:
            new = self._config.read_again()
        except ConfigError as error:
            mistakes = [str(mistake) for mistake in error.mistakes]
            log.error("the configuration was not reloaded: correct its errors", mistakes=mistakes)
            audit.keys_kept(mistakes)
            return
        # Turning authentication on or off requires a restart.
        if self._config.auth.enabled and new.auth.enabled:
            self._apply_keys(new.auth.api_keys)
        self._apply_secrets(secrets_of(new.raft))
        if new.monitoring.log_level != self._log_level:
            self._log_level = new.monitoring.log_level
            set_log_level(self._log_level)
        needing_restart = [path for path in keys() if self._needs_restart(path, new)]
        if needing_restart:
            log.warning(
                "some changed settings require a restart of the node", settings=needing_restart
            )

    def _apply_keys(self, new: tuple[ApiKey, ...]) -> None:
        if new == self._keys:
            return
        old = self._keys
        self._keys = new
        audit.keys_replaced(old, new, sessions_ended=self._replace_keys(new))

    def _apply_secrets(self, new: tuple[str, str]) -> None:
        secret, previous_secret = new
        # A secret can be replaced while the node runs, but adding or removing it needs a restart.
        if self._secrets is None or not secret:
            return
        if new == self._secrets_in_use:
            return
        self._secrets_in_use = new
        self._secrets.take(secret, previous_secret)
        accepted = "raft.secret and raft.previous_secret" if previous_secret else "raft.secret"
        log.warning("raft.secret was reloaded", accepted=accepted)

    def _needs_restart(self, path: str, new: Config) -> bool:
        """Returns whether the setting `path` has changed and cannot be applied while running."""
        if path == LOG_LEVEL:
            return False
        if path == API_KEYS and self._config.auth.enabled:
            return False
        if path in SECRETS:
            can_replace_secrets = self._secrets is not None and new.raft.secret is not None
            if can_replace_secrets:
                return False
        return _value(self._config, path) != _value(new, path)


def _value(config: Config, path: str) -> object:
    group, _, key = path.partition(".")
    return getattr(getattr(config, group), key)
