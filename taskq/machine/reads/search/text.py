"""Searches a task's payload for a text, in every form in which users may have seen the arguments.

The forms are tried from the cheapest to the most expensive:

1. The raw payload. This also finds the strings inside binary formats.
2. The payload with its JSON escapes resolved, so that "Müller" matches `M\\u00fcller`.
3. The decoded payload, formatted as a call (`order_id=4711`) and as JSON (`"order_id": 4711`).

Most payloads are ruled out beforehand, by their bytes alone (`clues.py`).
"""

import json
import re
import unicodedata
from collections.abc import Mapping

import msgpack

from taskq.limits import KIB
from taskq.machine.reads.search.clues import Clues
from taskq.machine.reads.search.sieve import is_packed, shows_words
from taskq.messages.search import SEARCHED_SIZE_MAX
from taskq.text.call import CELERY_ID_HEADER, celery_body, celery_call, written_call

# Matches a backslash that does not start a valid JSON escape.
_STRAY = re.compile(r'\\(?![/"bfnrt]|u[0-9a-fA-F]{4})')
# The JSON escape for a literal backslash.
_BACKSLASH = r"\u005c"
_read_json = json.JSONDecoder(strict=False).decode

# The costs that `Needle.work` adds up. One unit is the time that it takes to search one byte.
_TEXT_COST = 1_000  # the fixed overhead for each text
_ESCAPES_COST = 4  # per byte, for resolving JSON escapes
_DECODING_COST = 16  # per byte, for decoding and formatting JSON
_UNPACKING_COST = 64  # per byte, for decoding and formatting msgpack, which is denser
_CALL_COST = 256  # per character, for formatting the arguments of a Celery task

# A larger msgpack payload is not decoded, so only its strings can match.
_PACKED_SIZE_MAX = 32 * KIB
# The maximum number of words that `_required_words` returns.
_WORD_COUNT_MAX = 4


class Needle:
    """A text to search for, ignoring case."""

    def __init__(self, text: str) -> None:
        # Search for both Unicode forms of accented letters. Normalizing each payload instead could
        # take quadratic time.
        composed = _fold(unicodedata.normalize("NFC", text))
        decomposed = _fold(unicodedata.normalize("NFD", text))
        self._forms = {_fold(text), composed, decomposed}
        self._words = _required_words(composed)
        self.clues = Clues(self._forms, self._words)
        self.work = 0  # the total cost of all searches so far
        self.was_partial = False  # whether the last payload was too large to search completely

    def is_in(self, text: str) -> bool:
        """Returns whether `text` contains the needle."""
        return self._is_in_folded(self._folded(text))

    def _is_in_folded(self, folded: str) -> bool:
        return any(form in folded for form in self._forms)

    def _folded(self, text: str) -> str:
        """Case-folds a text, and adds the cost of searching it to `work`."""
        self.work += len(text) + _TEXT_COST
        return _fold(text)

    def is_in_payload(self, payload: bytes, headers: Mapping[str, str]) -> bool:
        """Returns whether the first `SEARCHED_SIZE_MAX` bytes of a payload contain the needle."""
        if shows_words(headers) and not self.clues.may_be_in(payload[:SEARCHED_SIZE_MAX]):
            self.work += min(len(payload), SEARCHED_SIZE_MAX) + _TEXT_COST
            self.was_partial = len(payload) > SEARCHED_SIZE_MAX
            return False
        call = celery_call(payload) if CELERY_ID_HEADER in headers else None
        if call is not None:
            arguments, _ = call
            self.work += _CALL_COST * len(arguments)
            if self.is_in(arguments):
                return True
            payload = celery_body(payload)  # `arguments` may be truncated, so search the body too
        is_msgpack = is_packed(headers)
        size_max = _PACKED_SIZE_MAX if is_msgpack else SEARCHED_SIZE_MAX
        self.was_partial = len(payload) > size_max
        text = payload[:SEARCHED_SIZE_MAX].decode(errors="replace")
        folded = self._folded(text)
        if "\\" in text and not self._is_in_folded(folded):
            self.work += _ESCAPES_COST * len(text)
            folded = self._folded(_unescaped(text))
        if self._is_in_folded(folded):
            return True

        # Decoding is expensive, so skip it if the payload is too large or cannot match.
        if self.was_partial:
            return False
        if not is_msgpack and not all(word in folded for word in self._words):
            return False
        cost_per_byte = _UNPACKING_COST if is_msgpack else _DECODING_COST
        self.work += cost_per_byte * len(payload)
        try:
            value = _unpacked(payload) if is_msgpack else _read_json(text)
            if self.is_in(written_call(value) or repr(value)):
                return True
            return self.is_in(json.dumps(value, ensure_ascii=False, default=repr))
        except ValueError, TypeError, RecursionError, msgpack.UnpackException:
            return False


def _required_words(needle: str) -> list[str]:
    """Returns a few words that a JSON payload must contain to match a case-folded needle.

    If the formatted payload contains the needle, the raw JSON contains each word of the needle.
    There are two exceptions:

    - Escapes may be spelled differently, so a needle with a backslash gives an empty list.
    - JSON's `null` is formatted as `None`, so words that are part of "none" are left out.
    """
    if "\\" in needle:
        return []
    distinct_words = dict.fromkeys(re.findall(r"[a-z0-9_]+", needle))
    words = [word for word in distinct_words if word not in "none"]  # a substring test
    return words[:_WORD_COUNT_MAX]


def _fold(text: str) -> str:
    """Case-folds a text. The Turkish capital I with a dot becomes a plain `i`."""
    return text.casefold().replace("i\u0307", "i")


def _unescaped(text: str) -> str:
    """Resolves the JSON escapes in a text. The text may be truncated, and need not be JSON."""
    # Turn the text into one valid JSON string, by escaping its literal backslashes and its quotes.
    text = text.replace("\\\\", _BACKSLASH)
    text = _STRAY.sub(r"\\u005c", text)
    # Unescape the quotes first, so that no quote is escaped twice.
    quoted = text.replace('\\"', '"').replace('"', '\\"')
    return str(_read_json(f'"{quoted}"'))


def _unpacked(payload: bytes) -> object:
    """Decodes untrusted msgpack.

    Decoding allocates memory for whatever lengths the data declares. `skip` therefore checks first
    that the data is really that long.
    """
    unpacker = msgpack.Unpacker()
    unpacker.feed(payload)
    unpacker.skip()
    return msgpack.unpackb(payload, strict_map_key=False)
