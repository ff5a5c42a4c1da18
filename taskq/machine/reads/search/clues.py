"""Tells from undecoded bytes that they cannot contain a searched text.

A *clue* is a word that the bytes must have in order to match. Case folding and JSON escapes let
other bytes stand for a character of that word: `\\u0073`, "ß" and the ligature "ﬆ" all give an "s".
These are the character's *disguises*. Bytes that have neither a clue nor a disguise cannot match.

The test holds for plain text and for JSON. It holds for several of them joined together, too.
"""

import re
from collections import defaultdict
from collections.abc import Iterable, Sequence
from functools import cache

# Matches a run of characters that are not ASCII. It excludes surrogates, which UTF-8 cannot encode,
# and the replacement character, which any invalid byte can give.
_NON_ASCII_RUN = re.compile("[^\0-\x7f\ud800-\udfff\ufffd]+")
# The limits on a needle's clues. They bound the work for a long needle.
_RUN_COUNT_MAX = 2
_CLUE_LENGTH_MAX = 16
# No character from this code point on has a case.
CASED_END = 0x1F000
# The combining dot that folding removes after an "i".
_DOT_ABOVE = "\u0307"


class Clues:
    """The clues of a needle.

    - `forms`: the case-folded spellings of the needle. A match of any one is enough.
    - `words`: the ASCII words that a JSON payload must contain for its formatted call to match.
    """

    def __init__(self, forms: Iterable[str], words: Sequence[str]) -> None:
        # Forms mostly have the same clues, so a set removes the duplicates.
        choices = {_clue_words(form, words) for form in forms}
        self._choices = [[_Clue(word) for word in choice] for choice in choices]

    def may_be_in(self, data: bytes) -> bool:
        """Returns False only if the needle is certainly not in the data."""
        lowered = data.lower()
        return any(all(clue.may_be_in(lowered) for clue in clues) for clues in self._choices)


class _Clue:
    """One word, and the disguises of its characters."""

    def __init__(self, word: str) -> None:
        disguises = {other for letter in word for other in _disguises().get(letter, ())}
        self._spellings = [
            word.encode(),
            *(other.encode() for other in disguises if other > "\x7f"),
        ]
        escapes = sorted(map(_escape_digits, {*word, *disguises}))
        self._find_escape = re.compile(rb"\\u(?:%b)" % b"|".join(escapes)).search

    def may_be_in(self, lowered: bytes) -> bool:
        """Returns whether the word or a disguise is in bytes whose ASCII letters are lower-case."""
        is_spelled = any(map(lowered.__contains__, self._spellings))
        return is_spelled or (b"\\" in lowered and self._find_escape(lowered) is not None)


def _clue_words(form: str, words: Sequence[str]) -> tuple[str, ...]:
    """Returns the clues of one form. Numbers come first, because they are usually the rarest."""
    found = [word for word in words if word in form] + _NON_ASCII_RUN.findall(form)[:_RUN_COUNT_MAX]
    found.sort(key=lambda word: not word.isdigit())
    return tuple(word[:_CLUE_LENGTH_MAX] for word in found)


def _escape_digits(character: str) -> bytes:
    """Returns the four digits of a character's JSON escape, or of the first half of its pair."""
    return character.encode("utf-16-be")[:2].hex().encode()


@cache
def _disguises() -> dict[str, list[str]]:
    """Maps a character to the other characters that can give it when they are case-folded."""
    found = defaultdict(list, {"i": [_DOT_ABOVE]})
    for character in map(chr, range(CASED_END)):
        folded = character.casefold()
        if folded != character:
            for letter in folded:
                found[letter].append(character)
    return dict(found)
