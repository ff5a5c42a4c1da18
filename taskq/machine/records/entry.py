"""Encodes and decodes the entries of the replicated log.

    <feature level: 1 byte> <msgpack: [elapsed_ms, wall_ms, [[code, fields], ...]]>

An entry holds the commands that the leader received in one round of its loop, and the leader's
timestamps.

The entry's feature level is the one that the cluster had when the entry was proposed. It determines
the entry's layout and the commands that are allowed. A node that does not support the level rejects
the whole entry.
"""

from collections.abc import Sequence
from typing import Any

import taskq.commands  # noqa: F401  # enters the commands into the registry
from taskq.levels import LEVEL_FIRST, LEVEL_LIMIT, LEVEL_MAX
from taskq.primitives.packing import UNPACK_ERRORS, pack_array, unpack_array
from taskq.primitives.shaped import shaped
from taskq.registry import MESSAGE_OF, MESSAGES

_LEVEL_BYTES = [bytes((level,)) for level in range(LEVEL_LIMIT + 1)]
# For each message code: the message's class and its number of fields.
_SHAPES: dict[int, tuple[Any, int]] = {
    code: (message.shape, len(message.shape._fields))  # type: ignore[attr-defined]
    for code, message in MESSAGES.items()
}


class UnreadableEntry(Exception):
    """Raised for a log entry that this version of taskq cannot decode."""


def encode_entry(
    elapsed_ms: int, wall_ms: int, commands: Sequence[Any], level: int = LEVEL_FIRST
) -> bytes:
    """Encodes a log entry. Each command must be a `NamedTuple` from the message registry."""
    coded = [(MESSAGE_OF[type(command)].code, command) for command in commands]
    return _LEVEL_BYTES[level] + pack_array((elapsed_ms, wall_ms, coded))


def decode_entry(entry: bytes, level_max: int = LEVEL_MAX) -> tuple[int, int, list[Any]]:
    """Decodes a log entry into (elapsed_ms, wall_ms, commands).

    Raises UnreadableEntry if the entry's level exceeds `level_max`, or if its content is unknown to
    this version.
    """
    level = entry[0] if entry else 0
    if not LEVEL_FIRST <= level <= level_max:
        raise UnreadableEntry(
            f"it has feature level {level}, but this version supports levels up to {level_max}: "
            f"start a version that runs level {level}"
        )
    try:
        elapsed, wall, coded = unpack_array(memoryview(entry)[1:])
        return elapsed, wall, [_command(code, fields) for code, fields in coded]
    except (KeyError, *UNPACK_ERRORS) as error:
        text = f"it is not a valid entry of feature level {level} ({error!r:.200})"
        raise UnreadableEntry(text) from error


def _command(code: int, fields: list[Any]) -> Any:
    """Builds a command. Trailing fields that an older entry lacks get their defaults."""
    message_class, field_count = _SHAPES[code]
    return shaped(message_class, field_count, fields)
