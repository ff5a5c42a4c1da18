"""Reads settings from a YAML file, the environment and the command line.

Each function returns a `Layer`, which maps paths such as `broker.port` to raw values and records
where each was set. `load.py` then validates the names and the values.
"""

from collections.abc import Mapping
from pathlib import Path

from cluster.config.layer import Given, Layer
from cluster.config.mistakes import Mistake
from cluster.config.yaml_text import parse_yaml
from taskq.text.encoding import NotText, decode
from taskq.text.spelling import plain

ENV_PREFIX = "TASKQ_"
FILE_SIZE_MAX = 1024 * 1024
# Shorter names of variables, which the manual teaches.
_SHORT_NAMES = {"TASKQ_DISCOVERY": "raft.discovery"}


def read_file(path: Path) -> Layer:
    """Reads a configuration file. Errors are recorded in the layer's `mistakes`, not raised."""
    try:
        with path.open("rb") as file:
            # Read one extra byte to detect a file that is too large.
            raw = file.read(FILE_SIZE_MAX + 1)
        if len(raw) > FILE_SIZE_MAX:
            return _unreadable(path, "is larger than 1 MiB; is it the right file?")
        return parse_yaml(decode(raw), str(path))
    except OSError as error:
        return _unreadable(path, f"cannot be read: {error.strerror or error}")
    except NotText as error:
        return _unreadable(path, str(error))


def _unreadable(path: Path, reason: str) -> Layer:
    return Layer(mistakes=[Mistake(f"file {path}", reason)])


def read_environment(env: Mapping[str, str]) -> Layer:
    """Reads variables such as TASKQ_BROKER__PORT. Their names are case-insensitive.

    A name must have a double underscore, or be listed in `_SHORT_NAMES`. Other names are ignored,
    because they have other uses. For example, clients read TASKQ_URL, and Kubernetes sets
    TASKQ_BROKER_PORT for a service called taskq-broker.
    """
    layer = Layer()
    for name in sorted(env):
        # `plain` removes the byte-order mark that an environment file may put before a name.
        normalized = plain(name).upper()
        if not normalized.startswith(ENV_PREFIX) or "__" not in normalized:
            continue
        group, _, key = normalized.removeprefix(ENV_PREFIX).partition("__")
        path = f"{group}.{key}".lower()
        layer.set(path, Given(env[name], f"environment variable {name}"))
    for name, path in _SHORT_NAMES.items():
        if name in env and path not in layer.values:
            layer.set(path, Given(env[name], f"environment variable {name}"))
    return layer


def read_overrides(overrides: Mapping[str, object]) -> Layer:
    """Reads the command line's values by path. None means that an option was not given."""
    return Layer(
        {
            path: Given(value, "command line")
            for path, value in overrides.items()
            if value is not None
        }
    )
