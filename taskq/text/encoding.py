"""Decodes the text that users provide in files or on standard input."""

import json

NOT_TEXT = "is not UTF-8 text: save it as UTF-8"


class NotText(ValueError):
    """A file cannot be decoded. Callers put the file's name before the message."""


def decode(raw: bytes) -> str:
    """Decodes UTF-8, or UTF-16 as Windows saves it, and keeps the line endings. Raises NotText."""
    try:
        return raw.decode(json.detect_encoding(raw))
    except UnicodeDecodeError:
        raise NotText(NOT_TEXT) from None
