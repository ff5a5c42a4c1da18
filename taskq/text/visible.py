"""Makes control characters visible in text for a terminal.

A name, a header or an error may hold any character, and a terminal obeys control characters: C0 and
DEL (ECMA-48, 5.2), and C1, which are escape sequences of one character (5.3). Line ends and tabs
stay as they are.
"""

from __future__ import annotations

_STEERING = [code for code in (*range(0x20), *range(0x7F, 0xA0)) if chr(code) not in "\n\t"]
_SHOWN = {code: f"\\x{code:02x}" for code in _STEERING}
_IN_JSON = {code: f"\\u{code:04x}" for code in _STEERING}


def visible(text: str) -> str:
    """The text, with each control character as `\\x1b` and so on."""
    return text.translate(_SHOWN)


def visible_json(document: str) -> str:
    """The JSON document, with control characters escaped. Its meaning stays the same, because they
    can stand only in its strings."""
    return document.translate(_IN_JSON)
