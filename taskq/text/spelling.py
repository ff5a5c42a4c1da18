"""Removes quotes and invisible characters around values that people typed or copied.

A value that was copied from a web page or a chat may have typographic quotes and no-break spaces.
A value from an environment file may still have its quotes, because Docker does not remove them.
"""

import unicodedata

# The soft hyphen, zero-width characters, direction marks and the byte-order mark.
_INVISIBLE = "\u00ad\u200b\u200c\u200d\u200e\u200f\u202a\u202b\u202c\u202d\u202e\u2060\ufeff"
# The characters that look like one or more spaces.
_SPACES = "\t\u00a0\u1680\u202f\u205f\u3000" + "".join(map(chr, range(0x2000, 0x200B)))
# A translation table that deletes invisible characters, and normalizes spaces.
_PLAIN = str.maketrans(_SPACES, " " * len(_SPACES), _INVISIBLE)
_STRIPPED_CHARACTERS = _INVISIBLE + _SPACES + " \r\n\v\f"
# A translation table that turns each invisible or space-like character into one space, so that
# positions in the text are kept.
_AS_SPACES = dict.fromkeys(map(ord, _INVISIBLE + _SPACES), " ")
_QUOTES = {('"', '"'), ("'", "'"), ("“", "”"), ("„", "“"), ("‘", "’"), ("‚", "‘"), ("«", "»")}


def plain(text: str) -> str:
    """Removes surrounding quotes and spaces, and all invisible characters."""
    return trimmed(text.translate(_PLAIN))


def trimmed(text: str) -> str:
    """Removes quotes, spaces and invisible characters from both ends of a value.

    Use it for values that may contain any character, such as file names.
    """
    text = text.strip(_STRIPPED_CHARACTERS)
    while is_quoted(text):
        text = text[1:-1].strip(_STRIPPED_CHARACTERS)
    return text


def plain_secret(text: str) -> str:
    """Trims a secret, and normalizes its accents, which macOS may save as separate characters."""
    return unicodedata.normalize("NFC", trimmed(text))


def is_quoted(text: str) -> bool:
    """Returns whether the text begins and ends with matching quotes."""
    return len(text) > 1 and (text[0], text[-1]) in _QUOTES


def with_plain_spaces(text: str) -> str:
    """Replaces each invisible or space-like character with an ordinary space."""
    return text.translate(_AS_SPACES)


def strange_signs(text: str) -> str:
    """Names the first non-ASCII character, as in "U+2013 EN DASH", or returns an empty string.

    Error messages use the name, because many such characters look like ASCII characters.
    """
    for character in text:
        if not character.isascii():
            return f"U+{ord(character):04X} {unicodedata.name(character, 'without a name')}"
    return ""
