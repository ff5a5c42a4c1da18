"""Lists every setting with its current value and its source, for the command `taskq config`."""

from dataclasses import dataclass
from typing import Any

from pydantic import SecretStr

from cluster.config.fields import allowed, unit
from cluster.config.model import SECRET_PATHS, Config, keys
from cluster.config.numbers import format_size


@dataclass(frozen=True, slots=True)
class Setting:
    """One setting, with all fields formatted for display."""

    path: str  # such as "broker.port"
    value: str
    default: str
    source: str  # where the value was set, such as a file and a line
    unit: str
    allowed: str  # describes the valid values
    about: str  # describes what the setting does
    note: str = ""  # always empty, but a documented field of `taskq config --json`


def effective(config: Config) -> list[Setting]:
    """Returns all settings in the order of their definition, with secrets hidden."""
    settings: list[Setting] = []
    for path, field in keys().items():
        group, _, key = path.partition(".")
        value = getattr(getattr(config, group), key)
        settings.append(
            Setting(
                path=path,
                value=as_text(path, value, unit(field)),
                default=as_text(path, field.default, unit(field)),
                source=config.source(path),
                unit=unit(field),
                allowed=allowed(field),
                about=field.description or "",
            )
        )
    return settings


def as_text(path: str, value: Any, unit_of_key: str = "") -> str:
    """Formats a setting's value for display. Secrets are hidden, and None becomes ""."""
    if value is None:
        return ""
    if path in SECRET_PATHS:
        # The only secret setting that is not a `SecretStr` is the list of API keys.
        return "(hidden)" if isinstance(value, SecretStr) else f"({len(value)} keys)"
    if isinstance(value, bool):
        return "true" if value else "false"
    if unit_of_key == "bytes":
        return format_size(value)
    if isinstance(value, float):
        return f"{value:.10g}"
    if isinstance(value, tuple):
        return ", ".join(str(member) for member in value)
    return str(value)
