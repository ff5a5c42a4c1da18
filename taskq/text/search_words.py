"""Reads what a person has typed to find tasks, for the web UI and the command line.

People copy a value together with the words around it, as in "Order #4711", and give only a part of
a name. The filters of tasks match exactly, because actions use them too. These functions only find
other filters to offer.
"""

import re
from collections.abc import Iterable
from difflib import get_close_matches

from taskq.text.spelling import plain

# Each word costs a query.
WORD_COUNT_MAX = 4
# How much a misspelt name must resemble the right one, from 0 to 1.
_SIMILARITY_MIN = 0.8

# A hyphen, a dot, a slash or an "@" may be part of a value, so these do not separate words.
_SEPARATORS = re.compile(r"""[\s:=#,;()\[\]{}<>"'`“”„‘’«»]+""")
_LABELLED_VALUE = re.compile(r"[:=](.+)")
_SENTENCE_MARKS = ".!?"


def search_words(text: str) -> list[str]:
    """Returns the parts of a text that may be the value that is sought, the likeliest first.

    These are its words, and the whole value after a label as in "customer: Ann Lee". Parts with a
    digit or an "@" come first, and later parts before earlier ones. The text itself is left out.
    """
    cleaned = plain(text)
    words = [word.rstrip(_SENTENCE_MARKS) for word in reversed(_SEPARATORS.split(cleaned))]
    # A value with spaces or other separators, which may be in quotes.
    phrases = [plain(value) for value in _LABELLED_VALUE.findall(cleaned)]
    if cleaned != text:
        phrases.append(cleaned)
    parts = [part for part in dict.fromkeys([*words, *phrases]) if part and part != text]
    parts.sort(key=lambda part: not _looks_like_an_id(part))
    return parts[:WORD_COUNT_MAX]


def _looks_like_an_id(word: str) -> bool:
    return "@" in word or any(character.isdigit() for character in word)


def similar_names(text: str, names: Iterable[str]) -> list[str]:
    """Returns the names that contain a text, ignoring case, with the shortest name first.

    If no name contains the text, returns those that it may be a misspelling of.
    """
    wanted = text.casefold()
    known = sorted(set(names) - {""})
    containing = [name for name in known if wanted in name.casefold()]
    if containing:
        return sorted(containing, key=len)
    # The text may also lack the name's module.
    return [
        name
        for name in known
        if get_close_matches(wanted, _spellings(name), cutoff=_SIMILARITY_MIN)
    ]


def _spellings(name: str) -> set[str]:
    folded = name.casefold()
    return {folded, folded.rpartition(".")[2]}
