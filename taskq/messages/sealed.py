"""Recognizes encrypted tasks and values without needing the encryption key.

An encrypted task has a header that names the key and the original content type:

    content-type: application/vnd.taskq.encrypted; key=1a2b3c4d; type="application/json"

An encrypted value has this layout:

    0xc1 "tq1" | key id, 8 hex digits | nonce, 16 bytes | tag, 16 bytes | ciphertext

Valid UTF-8, JSON and msgpack never begin with the byte 0xc1. The encryption itself is in
`taskq/functions/encryption.py`.
"""

import re
from collections.abc import Mapping
from typing import Final

from taskq.limits import HEADER_COUNT_MAX

MARK: Final = b"\xc1tq1"
KEY_ID_SIZE: Final = 8
HEAD_SIZE: Final = len(MARK) + KEY_ID_SIZE
NONCE_SIZE: Final = 16
_TAG_SIZE: Final = 16
# One byte is prepended to the plaintext, because some OpenSSL versions reject empty input.
_PADDING_SIZE: Final = 1
# The bytes that encryption adds to a value.
OVERHEAD: Final = HEAD_SIZE + NONCE_SIZE + _TAG_SIZE + _PADDING_SIZE

# The purposes of values. A value can be decrypted only for the purpose that it was encrypted for.
PAYLOAD: Final = b"payload"
RESULT: Final = b"result"
STEP: Final = b"step"
SIGNAL: Final = b"signal"
OUTPUT: Final = b"output"
LOG: Final = b"log"
VALUE: Final = b"value"

CONTENT_TYPE: Final = "application/vnd.taskq.encrypted"
# Appended to an encrypted task's name when a worker claims the task. Workers up to version 0.2.0
# cannot decrypt. They do not recognize the changed name, so they return the task to its queue.
NAME_SUFFIX: Final = "+encrypted"
# A workflow can restart itself with a new payload, which may be encrypted with a different key. The
# restart writes the new key's id to the task's header only if the cluster has at least this feature
# level. A feature level is a version of the cluster's rules.
RESTART_LEVEL: Final = 4

_HEADER: Final = "content-type"
_JSON: Final = "application/json"
# A media type may have 127 characters on each side of its slash.
_TYPE_SIZE_MAX: Final = 255
_HEAD: Final = re.compile(MARK + rb"([0-9a-f]{8})")
_SHOWN: Final = re.compile(r"\(encrypted with key [0-9a-f]{8}\)")
_PARAMETERS: Final = re.compile(re.escape(CONTENT_TYPE) + r'; key=([0-9a-f]{8}); type="([^"]*)"')


def key_id_of(data: bytes | None) -> str:
    """Returns a value's key id, or "" if it is not encrypted. The value may be truncated."""
    match = _HEAD.match(data or b"")
    return match[1].decode() if match else ""


def overhead_of(data: bytes | None) -> int:
    """Returns the bytes that encryption has added, or 0 for an unencrypted or empty value."""
    if data and len(data) > OVERHEAD and data.startswith(MARK):
        return OVERHEAD
    return 0


def shown(data: bytes | None) -> str | None:
    """Returns the placeholder to display for an encrypted value, or None for other values."""
    key_id = key_id_of(data)
    return f"(encrypted with key {key_id})" if key_id else None


def is_shown(text: str) -> bool:
    """Returns whether a text is the placeholder for an encrypted value."""
    return _SHOWN.fullmatch(text) is not None


def content_type(key_id: str, plain_type: str) -> str:
    """Returns the value of an encrypted task's `content-type` header."""
    return f'{CONTENT_TYPE}; key={key_id}; type="{plain_type}"'


def with_key(headers: Mapping[str, str], key_id: str) -> dict[str, str]:
    """Returns a copy of a task's headers that names a new encryption key.

    The copy is unchanged if adding the header would exceed the maximum number of headers.
    """
    if _HEADER not in headers and len(headers) >= HEADER_COUNT_MAX:
        return dict(headers)
    plain_type = clear_type(headers) or _JSON
    if not task_key_id(headers):
        # The task was unencrypted, so its content type is arbitrary text from a user. Remove
        # parameters and quotes, so that the type can be embedded in the new header.
        plain_type = plain_type.partition(";")[0].replace('"', "")[:_TYPE_SIZE_MAX]
    return {**headers, _HEADER: content_type(key_id, plain_type)}


def is_encrypted(headers: Mapping[str, str]) -> bool:
    """Returns whether a task with these headers is encrypted."""
    return headers.get(_HEADER, "").startswith(CONTENT_TYPE)


def task_key_id(headers: Mapping[str, str]) -> str:
    """Returns the key id in a task's headers, or "" if there is none.

    If the task was restarted below `RESTART_LEVEL`, its payload may use a different key.
    """
    match = _PARAMETERS.match(headers.get(_HEADER, ""))
    return match[1] if match else ""


def clear_type(headers: Mapping[str, str]) -> str | None:
    """Returns the content type that a task's payload and result have after decryption."""
    header = headers.get(_HEADER)
    if not header:
        return header
    match = _PARAMETERS.match(header)
    return match[2] if match else header
