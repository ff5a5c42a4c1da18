"""Reads what was set, each value with its place: a YAML file, the environment, the command line.

Knows the shape of a configuration (groups of keys), not the keys. Pure but for `read_file`.
"""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from cluster.config.layer import Given, Layer
from cluster.config.mistakes import Mistake
from cluster.config.yaml_text import parse_yaml
from taskq.text.encoding import NotText, decode
from taskq.text.spelling import plain

ENV_PREFIX = "TASKQ_"
FILE_SIZE_MAX = 1024 * 1024
# Older versions refuse a key that they do not know, and ignore these. So one manifest serves both.
_SHORT_NAMES = {"TASKQ_DISCOVERY": "raft.discovery"}


def read_file(path: Path) -> Layer:
    """The layer of a configuration file; a file that cannot be read is its mistake."""
    try:
        with path.open("rb") as file:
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
    """The layer of variables such as TASKQ_BROKER__PORT, in capitals or not.

    But for `_SHORT_NAMES`, only names with two underscores are ours: Kubernetes itself sets
    TASKQ_BROKER_PORT and the like for a service called taskq-broker, and TASKQ_URL belongs to
    clients.
    """
    layer = Layer()
    for name in sorted(env):
        known = plain(name).upper()  # the first line of a file may begin with a byte-order mark
        rest = known.removeprefix(ENV_PREFIX)
        if rest == known or ("__" not in rest and not rest.startswith("_")):
            continue
        # TASKQ__BROKER__PORT is taken for what was meant, and refused as an unknown group.
        group, _, key = rest.partition("__")
        path = f"{group}.{key}".lower()
        layer.set(path, Given(env[name], f"environment variable {name}"))
    for name, path in _SHORT_NAMES.items():
        if name in env and path not in layer.values:
            layer.set(path, Given(env[name], f"environment variable {name}"))
    return layer


def read_overrides(overrides: Mapping[str, Any]) -> Layer:
    """The layer of the command line: paths to values; None stands for an option not given."""
    return Layer(
        {
            path: Given(value, "command line")
            for path, value in overrides.items()
            if value is not None
        }
    )
