"""Rejects the nodes that are older than the previous release.

The client has no fallbacks for what such a node lacks, so it sends no request to it.
"""

import re

from taskq.errors import ConnectionFailed
from taskq.levels import LEVEL_FLOOR, RELEASED_LEVELS

# The first release that runs the floor.
OLDEST_VERSION = next(version for version, level in RELEASED_LEVELS.items() if level >= LEVEL_FLOOR)
REMEDY = (
    "Upgrade the nodes first (docs/operations/upgrade.md). Until then, use the version of taskq"
    " that they run, also for the backup"
)


class NodeTooOld(ConnectionFailed):
    """The node that answered runs a version before `OLDEST_VERSION`.

    This is no refusal, because it says nothing about the request, which may be sent again later.
    """


def check_version(server_version: str) -> None:
    """Raises NodeTooOld if the version from a node's handshake is too old.

    A version without a number, such as that of the in-memory broker, is accepted.
    """
    release = _release_numbers(server_version)
    if release and release < _release_numbers(OLDEST_VERSION):
        raise NodeTooOld(
            f"runs taskq {server_version}, but this client needs {OLDEST_VERSION} or newer"
        )


def _release_numbers(version: str) -> tuple[int, ...]:
    """Returns (0, 7, 0) for "0.7.0" or "0.7.0.dev0", and () for a text of another form."""
    match = re.match(r"(\d+)\.(\d+)\.(\d+)", version)
    return tuple(map(int, match.groups())) if match else ()
