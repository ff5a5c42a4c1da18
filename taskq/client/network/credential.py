"""Finds the API key with which a client authenticates.

A key in the cluster's URL takes precedence over the variable `TASKQ_API_KEY`. The variable holds
either the key itself, or `@FILE` to read it from a file. The file is read again for each
connection, so that the key can be replaced while a worker runs.

The key never appears in an error message, a log or a `repr`.
"""

import os
from collections.abc import Mapping
from hashlib import sha256

from taskq.errors import ConnectionFailed
from taskq.primitives.tracebacks import hides_variables
from taskq.text.encoding import NotText, decode
from taskq.text.spelling import trimmed

KEY_VARIABLE = "TASKQ_API_KEY"
# The command `taskq up` uses this variable to pass a generated key to the processes that it starts.
# The key is for the outbox relay, which submits tasks from a database table.
RELAY_KEY_VARIABLE = "TASKQ_UP_RELAY_KEY"
# The longest key that the protocol allows, in characters.
KEY_LENGTH_MAX = 500
# The size of the longest key in bytes. A character has up to 4 bytes.
_KEY_SIZE_MAX = 4 * KEY_LENGTH_MAX
# At most this many bytes of a key file are read.
FILE_SIZE_MAX = 2 * _KEY_SIZE_MAX


class Credential:
    """Supplies the API key for each new connection.

    The constructor raises ValueError if `TASKQ_API_KEY`, or the file that it names, is invalid.
    """

    def __init__(self, url_key: str | None, environment: Mapping[str, str]) -> None:
        self._key = url_key
        self._file = ""
        setting = trimmed(environment.get(KEY_VARIABLE, ""))
        if url_key is not None or not setting:
            return
        if setting.startswith("@"):
            self._file = os.path.expanduser(trimmed(setting[1:]))
            self._read()  # Report an unusable file now, and not at the first connection.
        else:
            self._key = _checked(setting, KEY_VARIABLE)

    @hides_variables
    def now(self) -> str | None:
        """Returns the current key, or None if none is configured.

        Raises ConnectionFailed if the key file has become unusable.
        """
        if not self._file:
            return self._key
        try:
            return self._read()
        except ValueError as error:
            raise ConnectionFailed(str(error)) from None

    def _read(self) -> str:
        # Keys begin with "tq_". Hide such a file name, because it may be a key with a stray "@".
        name = "tq_..." if self._file.startswith("tq_") else self._file
        label = f"{KEY_VARIABLE}: the file {name}"
        try:
            with open(self._file, "rb") as file:
                key = trimmed(decode(file.read(FILE_SIZE_MAX)))
        except OSError as error:
            raise ValueError(f"{label} cannot be read: {error.strerror or error}") from None
        except NotText as error:
            raise ValueError(f"{label} {error}") from None
        if not key.isascii():
            raise ValueError(f"{label} contains no key")
        return _checked(key, label)


def parse_key_error(message: str) -> str | None:
    """Returns the problem that a ValueError from `Credential` reports, or None for other errors."""
    if not message.startswith(KEY_VARIABLE):
        return None
    return message.removeprefix(f"{KEY_VARIABLE}: ")


def hash_of(key: str) -> str:
    """Returns the hash of a key, in the format of a node's configuration."""
    return f"sha256:{sha256(key.encode()).hexdigest()}"


def _checked(key: str, label: str) -> str:
    """Returns the key if it is a single word of a valid length, and otherwise raises ValueError.

    This keeps the client from sending the contents of an unrelated file to the cluster.
    """
    if any(character.isspace() for character in key):
        unit = "lines" if len(key.splitlines()) > 1 else "words"
        raise ValueError(
            f"{label} contains several {unit} instead of a key: it must contain only the key, as"
            " one word"
        )
    if not key or len(key) > KEY_LENGTH_MAX:
        raise ValueError(
            f"{label} contains no key (one word of at most {KEY_LENGTH_MAX} characters)"
        )
    return key
