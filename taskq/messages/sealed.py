"""How encrypted tasks and values are recognised without a key.

    header   content-type: application/vnd.taskq.encrypted; key=1a2b3c4d; type="application/json"
    value    c1 "tq1" | id of the key, 8 hex digits | nonce, 16 bytes | tag, 16 bytes | ciphertext

No UTF-8, JSON or msgpack begins with the byte c1. `taskq/functions/encryption.py` has the keys.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

from taskq.limits import HEADER_COUNT_MAX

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
VALUE: Final = b"value"

CONTENT_TYPE: Final = "application/vnd.taskq.encrypted"
# Claims add it to the name of an encrypted task, so that a worker of version 0.2.0 or earlier takes
# the task for an unknown one, and gives it back.
NAME_SUFFIX: Final = "+encrypted"
# From this feature level on, a restart with an encrypted payload changes the task's header.
RESTART_LEVEL: Final = 4

_HEADER: Final = "content-type"
_JSON: Final = "application/json"
# A media type may have 127 characters on each side of its slash.
_TYPE_SIZE_MAX: Final = 255
_HEAD: Final = re.compile(MARK + rb"([0-9a-f]{8})")
_SHOWN: Final = re.compile(r"\(encrypted with key [0-9a-f]{8}\)")
_PARAMETERS: Final = re.compile(re.escape(CONTENT_TYPE) + r'; key=([0-9a-f]{8}); type="([^"]*)"')


def key_id_of(data: bytes | None) -> str:
    """The id of the key of a value, or of its beginning; "" if it is not encrypted."""
    found = _HEAD.match(data or b"")
    return found[1].decode() if found else ""


def overhead_of(data: bytes | None) -> int:
    """The bytes that encryption has added to a value that is not empty."""
    return OVERHEAD if data and len(data) > OVERHEAD and data.startswith(MARK) else 0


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


def with_key(headers: Mapping[str, str], key_id: str) -> dict[str, str]:
    """The headers of a task that restarts with a payload of this key. They stay as they are if
    there is no room for another one."""
    if _HEADER not in headers and len(headers) >= HEADER_COUNT_MAX:
        return dict(headers)
    clear = clear_type(headers) or _JSON
    if not task_key_id(headers):  # any client may have written it
        clear = clear.partition(";")[0].replace('"', "")[:_TYPE_SIZE_MAX]
    return {**headers, _HEADER: content_type(key_id, clear)}


def is_encrypted(headers: Mapping[str, str]) -> bool:
    """Whether a task with these headers is encrypted."""
    return headers.get(_HEADER, "").startswith(CONTENT_TYPE)


def task_key_id(headers: Mapping[str, str]) -> str:
    """The id of a task's key, or "". After a restart below `RESTART_LEVEL`, its payload may have
    another."""
    found = _PARAMETERS.match(headers.get(_HEADER, ""))
    return found[1] if found else ""


def clear_type(headers: Mapping[str, str]) -> str | None:
    """The content type of a task's payload and result, once they are decrypted."""
    given = headers.get(_HEADER)
    found = given and _PARAMETERS.match(given)
    return found[2] if found else given
