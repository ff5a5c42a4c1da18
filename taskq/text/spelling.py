"""Removes quotes and invisible characters around values that people typed or copied.

A value that was copied from a web page or a chat may have typographic quotes and no-break spaces.
Docker keeps the quotes of an `env_file`, while a shell and systemd remove them.
"""

from __future__ import annotations

import unicodedata

# Invisible: soft hyphen, zero-width characters, direction marks, byte-order mark.
_UNSEEN = "\u00ad\u200b\u200c\u200d\u200e\u200f\u202a\u202b\u202c\u202d\u202e\u2060\ufeff"
# These look like one or several spaces.
_SPACES = "\t\u00a0\u1680\u202f\u205f\u3000" + "".join(map(chr, range(0x2000, 0x200B)))
_PLAIN = {**dict.fromkeys(map(ord, _UNSEEN)), **dict.fromkeys(map(ord, _SPACES), " ")}
_ENDS = _UNSEEN + _SPACES + " \r\n\v\f"
# Each is replaced by one space, so that positions in a text stay the same.
_AS_SPACES = dict.fromkeys(map(ord, _UNSEEN + _SPACES), " ")
_QUOTES = {('"', '"'), ("'", "'"), ("“", "”"), ("„", "“"), ("‘", "’"), ("‚", "‘"), ("«", "»")}


def plain(text: str) -> str:
    """The value without quotes around it, and without invisible characters."""
    return trimmed(text.translate(_PLAIN))


def trimmed(text: str) -> str:
    """The value without quotes and invisible characters at its ends. For values that may contain
    any character, such as file names."""
    text = text.strip(_ENDS)
    while is_quoted(text):
        text = text[1:-1].strip(_ENDS)
    return text


def plain_secret(text: str) -> str:
    """A secret without quotes, spaces and line ends around it. Accents that macOS saves as
    characters of their own are joined with their letters."""
    return unicodedata.normalize("NFC", trimmed(text))


def is_quoted(text: str) -> bool:
    """Whether the text begins and ends with matching quotes."""
    return len(text) > 1 and (text[0], text[-1]) in _QUOTES


def with_plain_spaces(text: str) -> str:
    """The text with each invisible or space-like character replaced by a space."""
    return text.translate(_AS_SPACES)


def strange_signs(text: str) -> str:
    """The first character that is not ASCII, by name, such as "U+2013 EN DASH"; empty for none.

    Many of them look like an ASCII character and are another one."""
    for sign in text:
        if not sign.isascii():
            return f"U+{ord(sign):04X} {unicodedata.name(sign, 'without a name')}"
    return ""
