"""Whether a payload contains a text, in any of the forms in which users see arguments.

as it is                   also the strings of any binary format
without escapes            `M\\u00fcller` is Müller
decoded and written again  as a call, `order_id=4711`, and as JSON, `"order_id": 4711`
"""

from __future__ import annotations

import json
import re
import unicodedata
from collections.abc import Mapping

import msgpack

from taskq.limits import KIB
from taskq.messages.search import SEARCHED_SIZE_MAX
from taskq.text.call import CELERY_ID_HEADER, celery_body, celery_call, written_call

# A backslash that begins no escape of JSON.
_STRAY = re.compile(r'\\(?![/"bfnrt]|u[0-9a-fA-F]{4})')
_BACKSLASH = r"\u005c"
_read_json = json.JSONDecoder(strict=False).decode
# In the time of searching so many bytes: a text is prepared, a byte is freed of escapes, a byte is
# decoded and written again, and the same for msgpack, where each byte may be a value.
_TEXT_COST = 1_000
_ESCAPES_COST = 4
_DECODING_COST = 16
_UNPACKING_COST = 64
# The same for a character of the arguments of a Celery task.
_CALL_COST = 256
# Of longer msgpack only the strings are searched.
_PACKED_SIZE_MAX = 32 * KIB
_WORD_COUNT_MAX = 4


class Needle:
    """A text to search for, in upper or lower case. `work`: what that has cost, in bytes.
    `was_partial`: the last payload was too large to be searched completely."""

    def __init__(self, text: str) -> None:
        # Both forms of accented letters. Normalizing a payload instead may take quadratic time.
        composed = _fold(unicodedata.normalize("NFC", text))
        self._forms = {_fold(text), composed, _fold(unicodedata.normalize("NFD", text))}
        # JSON that lacks one of these words lacks the text in every form. Only escapes and `None`
        # are spelled differently.
        words = [] if "\\" in text else re.findall(r"[a-z0-9_]+", composed)
        self._words = [word for word in dict.fromkeys(words) if word not in "none"][
            :_WORD_COUNT_MAX
        ]
        self.work = 0
        self.was_partial = False

    def is_in(self, text: str) -> bool:
        """Whether a text contains it."""
        return self._is_in_folded(self._folded(text))

    def _is_in_folded(self, folded: str) -> bool:
        return any(form in folded for form in self._forms)

    def _folded(self, text: str) -> str:
        self.work += len(text) + _TEXT_COST
        return _fold(text)

    def is_in_payload(self, payload: bytes, headers: Mapping[str, str]) -> bool:
        """Whether the first `SEARCHED_SIZE_MAX` bytes of a payload contain it."""
        if CELERY_ID_HEADER in headers and (call := celery_call(payload)) is not None:
            self.work += _CALL_COST * len(call[0])
            if self.is_in(call[0]):
                return True
            payload = celery_body(payload)  # the call has only the beginning of long arguments
        is_packed = "msgpack" in headers.get("content-type", "").lower()
        self.was_partial = len(payload) > (_PACKED_SIZE_MAX if is_packed else SEARCHED_SIZE_MAX)
        text = payload[:SEARCHED_SIZE_MAX].decode(errors="replace")
        folded = self._folded(text)
        if "\\" in text and not self._is_in_folded(folded):
            self.work += _ESCAPES_COST * len(text)
            folded = self._folded(_unescaped(text))
        if self._is_in_folded(folded):
            return True
        if self.was_partial or not (is_packed or all(word in folded for word in self._words)):
            return False
        self.work += (_UNPACKING_COST if is_packed else _DECODING_COST) * len(payload)
        try:
            value = _unpacked(payload) if is_packed else _read_json(text)
            if self.is_in(written_call(value) or repr(value)):
                return True
            return self.is_in(json.dumps(value, ensure_ascii=False, default=repr))
        except (ValueError, TypeError, RecursionError, msgpack.UnpackException):
            return False


def _fold(text: str) -> str:
    """Without case. The Turkish capital I with a dot becomes `i`."""
    return text.casefold().replace("i\u0307", "i")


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
