"""How encrypted tasks and values are recognised without a key.

    header   content-type: application/vnd.taskq.encrypted; key=1a2b3c4d; type="application/json"
    value    c1 "tq1" | id of the key, 8 hex digits | nonce, 16 bytes | tag, 16 bytes | ciphertext

No UTF-8, JSON or msgpack begins with the byte c1. `taskq/functions/encryption.py` has the keys.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

MARK: Final = b"\xc1tq1"
KEY_ID_SIZE: Final = 8
HEAD_SIZE: Final = len(MARK) + KEY_ID_SIZE
NONCE_SIZE: Final = 16
# With the tag, and one byte before the clear value: some versions of OpenSSL refuse an empty one.
OVERHEAD: Final = HEAD_SIZE + NONCE_SIZE + 16 + 1

# What a value is. One that was encrypted for one purpose is refused for all others.
PAYLOAD: Final = b"payload"
RESULT: Final = b"result"
STEP: Final = b"step"
SIGNAL: Final = b"signal"
OUTPUT: Final = b"output"
LOG: Final = b"log"

CONTENT_TYPE: Final = "application/vnd.taskq.encrypted"
# Claims add it to the name of an encrypted task, so that a worker of version 0.2.0 or earlier takes
# the task for an unknown one, and gives it back.
NAME_SUFFIX: Final = "+encrypted"

_HEADER: Final = "content-type"
_HEAD: Final = re.compile(MARK + rb"([0-9a-f]{8})")
_SHOWN: Final = re.compile(r"\(encrypted with key [0-9a-f]{8}\)")
_PARAMETERS: Final = re.compile(re.escape(CONTENT_TYPE) + r'; key=([0-9a-f]{8}); type="([^"]*)"')


def key_id_of(data: bytes | None) -> str:
    """The id of the key of a value, or of its beginning; "" if it is not encrypted."""
    found = _HEAD.match(data or b"")
    return found[1].decode() if found else ""


def shown(data: bytes | None) -> str | None:
    """What people see in place of an encrypted value; None for any other."""
    key_id = key_id_of(data)
    return f"(encrypted with key {key_id})" if key_id else None


def is_shown(text: str) -> bool:
    """Whether a text is one that `shown` makes."""
    return _SHOWN.fullmatch(text) is not None


def content_type(key_id: str, clear: str) -> str:
    """The header of an encrypted task."""
    return f'{CONTENT_TYPE}; key={key_id}; type="{clear}"'


def is_encrypted(headers: Mapping[str, str]) -> bool:
    """Whether a task with these headers is encrypted."""
    return headers.get(_HEADER, "").startswith(CONTENT_TYPE)


def submitted_key_id(headers: Mapping[str, str]) -> str:
    """The id of the key that a task was submitted with, or "". A restart may use another."""
    found = _PARAMETERS.match(headers.get(_HEADER, ""))
    return found[1] if found else ""


def clear_type(headers: Mapping[str, str]) -> str | None:
    """The content type of a task's payload and result, once they are decrypted."""
    given = headers.get(_HEADER)
    found = given and _PARAMETERS.match(given)
    return found[2] if found else given
