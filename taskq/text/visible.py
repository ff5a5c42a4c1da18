"""Text of others on a terminal: it must neither control the terminal nor move the text around it.

A name, a header or an error may hold any character.

- A terminal obeys control characters: C0 and DEL (ECMA-48, 5.2), and C1, which are escape sequences
  of one character (5.3). They are shown as escapes. Line ends and tabs stay as they are.
- Directional controls (Unicode Standard Annex 9) reverse the rest of a line. They are shown as
  escapes, too.
- Right-to-left letters take the numbers and punctuation beside them along, so that two columns
  change places. Each phrase of them is put between left-to-right marks, which have no width. Unlike
  isolates, marks need no counterpart, so a line can be cut or folded anywhere.
"""

from __future__ import annotations

import re

_MARK = "\u200e"
_STEERING = [code for code in (*range(0x20), *range(0x7F, 0xA0)) if chr(code) not in "\n\t"]
# The right-to-left marks, separators of lines and paragraphs, embeddings, overrides and isolates.
_TURNING = [0x061C, 0x200F, *range(0x2028, 0x202F), *range(0x2066, 0x2070)]
_SHOWN = {code: f"\\x{code:02x}" for code in _STEERING} | {
    code: f"\\u{code:04x}" for code in _TURNING
}
_IN_JSON = {code: f"\\u{code:04x}" for code in (*_STEERING, *_TURNING)}
_BREAKS = {ord("\n"): "\\n", ord("\t"): "\\t"}

# The blocks that Unicode reserves for right-to-left scripts.
_LETTERS = "\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc\U00010800-\U00010fff\U0001e800-\U0001efff"
_WORD = f"[{_LETTERS}][{_LETTERS}\u0300-\u036f\u200c\u200d]*+"
# Between the words of a phrase: never two spaces, which separate columns.
_GAP = "(?:[0-9,._-]| (?! )){1,24}+"
_PHRASE = re.compile(f"{_MARK}?({_WORD}(?:{_GAP}{_WORD})*){_MARK}?")


def visible(text: str) -> str:
    """The text for a terminal: `escaped` and `contained`. A second call changes nothing."""
    return contained(escaped(text))


def visible_line(text: str) -> str:
    """As `visible`, for a cell of a table: line ends and tabs are escaped, too."""
    return visible(text.translate(_BREAKS))


def escaped(text: str) -> str:
    """The text, with each control character as `\\x1b`, `\\u202e` and so on."""
    return text.translate(_SHOWN)


def contained(text: str) -> str:
    """The text, with each right-to-left phrase between marks that keep it in its place."""
    return text if text.isascii() else _PHRASE.sub(f"{_MARK}\\1{_MARK}", text)


def visible_json(document: str) -> str:
    """The JSON document, with control characters escaped. Its meaning stays the same, because they
    can stand only in its strings."""
    return document.translate(_IN_JSON)
