"""Makes untrusted text, such as task names and errors, safe to print on a terminal.

Three kinds of characters need treatment:

- Control characters (C0, DEL and C1 in ECMA-48, 5.2 and 5.3) are commands to the terminal. They are
  escaped, except for line feeds and tabs.
- Directional controls (Unicode Standard Annex 9) can reverse the rest of a line. They are escaped
  too.
- Right-to-left letters reorder adjacent numbers and punctuation, which can swap table columns. Each
  right-to-left phrase is enclosed in invisible left-to-right marks. Unlike Unicode isolates, these
  marks need not be paired, so a line can still be truncated or wrapped anywhere.
"""

import re

_LTR_MARK = "\u200e"
_CONTROLS = [code for code in (*range(0x20), *range(0x7F, 0xA0)) if chr(code) not in "\n\t"]
# The right-to-left marks, separators of lines and paragraphs, embeddings, overrides and isolates.
_DIRECTIONAL_CONTROLS = [0x061C, 0x200F, *range(0x2028, 0x202F), *range(0x2066, 0x2070)]
_ESCAPES = {code: f"\\x{code:02x}" for code in _CONTROLS}
_ESCAPES |= {code: f"\\u{code:04x}" for code in _DIRECTIONAL_CONTROLS}
_ESCAPED_IN_JSON = re.compile(f"[{''.join(map(chr, _ESCAPES))}]")
_WHITESPACE_ESCAPES = {ord("\n"): "\\n", ord("\t"): "\\t"}

# The blocks that Unicode reserves for right-to-left scripts.
_RTL_LETTERS = "\u0590-\u08ff\ufb1d-\ufdff\ufe70-\ufefc\U00010800-\U00010fff\U0001e800-\U0001efff"
# A right-to-left word, which may contain combining accents and zero-width joiners.
_WORD = f"[{_RTL_LETTERS}][{_RTL_LETTERS}\u0300-\u036f\u200c\u200d]*+"
# The gap between two words of a phrase. Two consecutive spaces end the phrase, as they separate
# table columns.
_GAP = "(?:[0-9,._-]| (?! )){1,24}+"
# Group 1 is a right-to-left phrase. Existing marks around it are matched too, so that `contained`
# replaces them instead of adding a second pair.
_PHRASE = re.compile(f"{_LTR_MARK}?({_WORD}(?:{_GAP}{_WORD})*){_LTR_MARK}?")


def visible(text: str) -> str:
    """Makes text safe for a terminal. Applying it a second time changes nothing."""
    return contained(escaped(text))


def visible_line(text: str) -> str:
    """Makes text safe for a table cell. Unlike `visible`, it also escapes line feeds and tabs."""
    return visible(text.translate(_WHITESPACE_ESCAPES))


def escaped(text: str) -> str:
    """Replaces each control character with an escape, such as `\\x1b` or `\\u202e`."""
    return text.translate(_ESCAPES)


def contained(text: str) -> str:
    """Encloses each right-to-left phrase in marks, so that it cannot reorder adjacent text."""
    if text.isascii():
        return text
    return _PHRASE.sub(f"{_LTR_MARK}\\1{_LTR_MARK}", text)


def visible_json(document: str) -> str:
    """Escapes the control characters in a JSON document.

    They can occur only inside strings, so the document's meaning does not change.
    """
    # `translate` would take several times as long for a document that is not ASCII.
    return _ESCAPED_IN_JSON.sub(lambda found: f"\\u{ord(found[0]):04x}", document)
