"""The settings of the environment that `taskq up` and `taskq dev` would otherwise override: they
give their nodes hosts, ports, a folder and a log level on the command line."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING

from taskq.cli.command import Failure
from taskq.cli.local.process import LOCAL_HOST, is_free
from taskq.cli.terminal.output import note

if TYPE_CHECKING:
    from cluster.config.layer import Given

_PORT_MAX = 65_535
_HOSTS = ("broker.host", "api.host", "monitoring.host")


def _given(path: str) -> Given | None:
    from cluster.config.sources import read_environment

    return read_environment(os.environ).values.get(path)


def ports_set(path: str, count: int = 1) -> list[int] | None:
    """The port that the environment has for this setting, and those after it; all 0 (any free one)
    if it is 0. None if it has none. Raises Failure if one is invalid or in use."""
    given = _given(path)
    if given is None or not (text := given.value.strip()):
        return None
    if not text.isdecimal() or int(text) + count - 1 > _PORT_MAX:
        raise Failure(
            f"The {given.source} must be a port from 1 to {_PORT_MAX - count + 1}, or 0 for any"
            f" free port, not {text!r}."
        )
    if (first := int(text)) == 0:
        return [0] * count
    ports = list(range(first, first + count))
    for port in ports:
        if not is_free(port):
            raise Failure(f"Port {port} is in use by another program; change the {given.source}.")
    return ports


def note_overridden(data: os.PathLike[str] | None, log_level: str) -> None:
    """Says which variables have no effect, because the nodes get other values."""
    for path in _HOSTS:
        if (given := _given(path)) and given.value != LOCAL_HOST:
            note(f"The {given.source} has no effect: this command listens only on {LOCAL_HOST}.")
    given = _given("persistence.data_dir")
    if given and (data is None or os.path.realpath(given.value) != os.path.realpath(data)):
        note(f"The {given.source} has no effect: choose the folder with --data.")
    given = _given("monitoring.log_level")
    if given and given.value.lower() != log_level:
        note(f"The {given.source} has no effect: the level is {log_level}.")
