"""Whether a payload contains a text, in any of the forms in which users see arguments.

as it is                   also the envelope of Celery, and the strings of any binary format
without escapes            `M\\u00fcller` is Müller
decoded and written again  as a call, `order_id=4711`, and as JSON, `"order_id": 4711`
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator, Mapping
from contextlib import suppress

import msgpack

from taskq.messages.search import SEARCHED_SIZE_MAX
from taskq.text.call import written_call

# A text like this reads the same in JSON and in a call, unless it is a part of `None`.
_is_word = re.compile(r"[\w@./+-]+").fullmatch
# A backslash that begins no escape of JSON.
_STRAY = re.compile(r'\\(?![/"bfnrt]|u[0-9a-fA-F]{4})')
_BACKSLASH = r"\u005c"
_read_json = json.JSONDecoder(strict=False).decode
# Decoding a byte and writing it again takes as long as searching so many.
_DECODING_COST = 8


class Needle:
    """A text to search for, in upper or lower case. `work`: how many bytes were searched."""

    def __init__(self, text: str) -> None:
        self._text = text.casefold()
        self._needs_decoding = not _is_word(self._text) or self._text in "none"
        self.work = 0

    def is_in(self, text: str) -> bool:
        """Whether a text contains it."""
        self.work += len(text)
        return self._text in text.casefold()

    def is_in_payload(self, payload: bytes, headers: Mapping[str, str]) -> bool:
        """Whether the first `SEARCHED_SIZE_MAX` bytes of a payload contain it."""
        return any(map(self.is_in, self._forms(payload, headers)))

    def _forms(self, payload: bytes, headers: Mapping[str, str]) -> Iterator[str]:
        text = payload[:SEARCHED_SIZE_MAX].decode(errors="replace")
        yield text
        if "\\" in text:
            yield _unescaped(text)
        is_packed = "msgpack" in headers.get("content-type", "").lower()
        if len(payload) <= SEARCHED_SIZE_MAX and (is_packed or self._needs_decoding):
            self.work += _DECODING_COST * len(payload)
            with suppress(ValueError, TypeError, RecursionError, msgpack.UnpackException):
                value = _unpacked(payload) if is_packed else _read_json(text)
                yield written_call(value) or repr(value)
                if self._needs_decoding:
                    yield json.dumps(value, ensure_ascii=False, default=repr)


def _unescaped(text: str) -> str:
    """A text with the escapes of JSON replaced. It need not be JSON, and may be cut anywhere."""
    text = _STRAY.sub(r"\\u005c", text.replace("\\\\", _BACKSLASH))
    quoted = text.replace('\\"', '"').replace('"', '\\"')
    return str(_read_json(f'"{quoted}"'))


def _unpacked(payload: bytes) -> object:
    """It is skipped first: unpacking reserves memory for the lengths that the data claim."""
    unpacker = msgpack.Unpacker()
    unpacker.feed(payload)
    unpacker.skip()
    return msgpack.unpackb(payload, strict_map_key=False)
