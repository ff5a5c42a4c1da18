"""Defines `Config`, which holds all settings of a node and records where each was set.

Settings are organized in groups. A setting's path has the form `group.key`, as in `broker.port`.
"""

from collections.abc import Callable
from pathlib import Path

from pydantic import BaseModel, PrivateAttr
from pydantic.fields import FieldInfo

from cluster.config.checks import DEFAULT, warnings_of
from cluster.config.groups import Api, Auth, Broker, Group, Monitoring, Persistence, Worker
from cluster.config.raft import Raft
from cluster.config.webhooks import Webhooks


class Config(Group):
    """A node's validated, immutable configuration, as returned by `load_config`.

    Tests and embedding programs can call `Config()` to get the defaults.
    """

    broker: Broker = Broker()
    persistence: Persistence = Persistence()
    raft: Raft = Raft()
    api: Api = Api()
    auth: Auth = Auth()
    webhooks: Webhooks = Webhooks()
    monitoring: Monitoring = Monitoring()
    worker: Worker = Worker()

    _sources: dict[str, str] = PrivateAttr(default_factory=dict)
    _warnings: list[str] = PrivateAttr(default_factory=list)
    _file: Path | None = PrivateAttr(default=None)
    _read: Callable[[], Config] | None = PrivateAttr(default=None)

    def source(self, path: str) -> str:
        """Returns where a setting was set, such as "taskq.yaml line 3" or "default"."""
        return self._sources.get(path, DEFAULT)

    def warnings(self) -> list[str]:
        """Returns warnings about valid but doubtful settings. The node logs them when it starts."""
        return [*self._warnings, *warnings_of(self)]

    @property
    def file(self) -> Path | None:
        """The file from which the configuration was read, or None."""
        return self._file

    def read_again(self) -> Config:
        """Reloads the file, with the original environment and overrides. Raises `ConfigError`."""
        return self if self._read is None else self._read()

    def remember(self, sources: dict[str, str]) -> None:
        """Records the source of each value. Only `load.py` calls this."""
        self._sources = dict(sources)

    def warn(self, text: str) -> None:
        """Adds a warning. Only `load.py` calls this."""
        self._warnings.append(text)

    def remember_file(self, path: Path, read: Callable[[], Config]) -> None:
        """Records the file, and the function that reloads it. Only `load.py` calls this."""
        self._file = path
        self._read = read


def groups() -> dict[str, type[BaseModel]]:
    """Returns the class of each group by the group's name, in the order of definition."""
    found: dict[str, type[BaseModel]] = {}
    for name, field in Config.model_fields.items():
        assert isinstance(field.annotation, type), f"{name} is not a plain group"
        found[name] = field.annotation
    return found


def keys() -> dict[str, FieldInfo]:
    """Returns the pydantic field of each setting by its path, in the order of definition."""
    return {
        f"{group}.{key}": field
        for group, model in groups().items()
        for key, field in model.model_fields.items()
    }


# Values that no message, table or log may show.
SECRET_PATHS = frozenset(
    {
        "raft.secret",
        "raft.previous_secret",
        "auth.api_keys",
        "webhooks.secret",
        "webhooks.previous_secret",
    }
)
# Settings that accept a list as YAML text, such as "[a, b]".
LIST_PATHS = frozenset(
    {
        "raft.peers",
        "api.host_names",
        "api.cors_origins",
        "api.trusted_proxies",
        "auth.api_keys",
        "webhooks.allowed_hosts",
        "webhooks.own_networks",
    }
)
_SHOWN_LENGTH_MAX = 80  # characters of a value in an error message


def shown(path: str, value: object) -> str:
    """Formats a value for an error message. Secrets are hidden, and long values are shortened."""
    if path in SECRET_PATHS:
        return "(hidden)"
    if isinstance(value, str) and value and value.strip() == value:
        text = value
    else:
        # The quotes make an empty string and surrounding spaces visible.
        text = repr(value)
    if not text.isprintable():
        text = text.encode("unicode_escape").decode("ascii")
    if len(text) > _SHOWN_LENGTH_MAX:
        return text[: _SHOWN_LENGTH_MAX - len("...")] + "..."
    return text
