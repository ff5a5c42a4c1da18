"""Turns the bytes of text files into text. All other modules use this one.

Editors on Windows write byte-order marks and UTF-16, and end lines with CR LF; all of that is read.
A file in a legacy code page is refused: nothing in it says which code page it is, and the same byte
is another letter in each.
"""

from __future__ import annotations

import codecs

# The longer mark first: that of UTF-32 begins with that of UTF-16.
_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
# A file without a mark: if its first character is ASCII, zero bytes show the encoding (YAML 1.2,
# section 5.2). "0" is a zero byte, "x" any other, from the first byte on.
_WIDTHS = (
    ("x000", "utf-32-le"),
    ("000x", "utf-32-be"),
    ("x0x0", "utf-16-le"),
    ("0x0x", "utf-16-be"),
)
# A byte-order mark in the middle comes from a file that was appended to another. It is invisible.
_MARK = "\ufeff"
# Some DOS programs write it after the last line.
_END_OF_FILE = "\x1a"


class NotText(ValueError):
    """The bytes cannot be read as text. The message says why, and continues a sentence that begins
    with the file's name."""


def decode(raw: bytes, *, ascii_counts: bool = False) -> str:
    """The text of a file, with a line feed at the end of each line.

    It reads UTF-8, UTF-16 and UTF-32, with or without a byte-order mark. `ascii_counts`: only ASCII
    characters matter, so that a legacy code page is accepted, too. Raises NotText.
    """
    encoding = _encoding_of(raw)
    try:
        text = raw.decode(encoding)
    except UnicodeDecodeError as error:
        if not ascii_counts or encoding != "utf-8":
            raise NotText(_reason(raw, encoding, error.start)) from None
        text = raw.decode("latin-1")
    if "\0" in text:
        raise NotText("is not text")
    text = text.replace(_MARK, "").removesuffix(_END_OF_FILE)
    return text.replace("\r\n", "\n").replace("\r", "\n")


def _encoding_of(raw: bytes) -> str:
    for mark, encoding in _MARKS:
        if raw.startswith(mark):
            return encoding
    shape = "".join("x" if byte else "0" for byte in raw[:4])
    return next((encoding for start, encoding in _WIDTHS if shape == start), "utf-8")


def _reason(raw: bytes, encoding: str, start: int) -> str:
    if encoding != "utf-8":
        return f"begins as {encoding[:6].upper()} text, but ends in the middle of a character"
    if b"\0" in raw:
        return "is not text"
    line = raw[:start].replace(b"\r\n", b"\n").replace(b"\r", b"\n").count(b"\n") + 1
    return f"is not UTF-8 text (byte 0x{raw[start]:02x} in line {line}): save it as UTF-8"
