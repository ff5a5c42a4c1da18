"""Decodes the text files that users provide, such as configuration files.

It accepts the byte-order marks, UTF-16 and CR LF line endings that Windows editors write. It
rejects legacy code pages, because a file does not say which code page it uses.
"""

import codecs

# UTF-32 must be tested first, because its byte-order mark begins with the mark of UTF-16.
_MARKS = (
    (codecs.BOM_UTF32_LE, "utf-32-le"),
    (codecs.BOM_UTF32_BE, "utf-32-be"),
    (codecs.BOM_UTF8, "utf-8"),
    (codecs.BOM_UTF16_LE, "utf-16-le"),
    (codecs.BOM_UTF16_BE, "utf-16-be"),
)
# Without a mark, the zero bytes around ASCII characters reveal the encoding (YAML 1.2, section
# 5.2). Each pattern describes the first four bytes: "0" is a zero byte, and "x" is any other byte.
_ENCODINGS_BY_PATTERN = {
    "x000": "utf-32-le",
    "000x": "utf-32-be",
    "x0x0": "utf-16-le",
    "0x0x": "utf-16-be",
}
# The decoded byte-order mark. In concatenated files, it can also appear in the middle.
_MARK = "\ufeff"
# Some DOS programs write this character after the last line.
_END_OF_FILE = "\x1a"


class NotText(ValueError):
    """A file cannot be decoded. Callers put the file's name before the message ("is not text")."""


def decode(raw: bytes, *, ascii_counts: bool = False) -> str:
    """Decodes UTF-8, UTF-16 or UTF-32, and converts line endings to line feeds. Raises NotText.

    Set `ascii_counts` if only the ASCII characters matter. Legacy code pages are then accepted too.
    """
    encoding = _encoding_of(raw)
    try:
        text = raw.decode(encoding)
    except UnicodeDecodeError as error:
        accepts_code_page = ascii_counts and encoding == "utf-8"
        if not accepts_code_page:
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
    pattern = "".join("x" if byte else "0" for byte in raw[:4])
    return _ENCODINGS_BY_PATTERN.get(pattern, "utf-8")


def _reason(raw: bytes, encoding: str, start: int) -> str:
    """Returns the message for a decoding error at the byte offset `start`."""
    if encoding != "utf-8":
        name = encoding.rpartition("-")[0].upper()  # without the byte order
        return f"begins as {name} text, but ends in the middle of a character"
    if b"\0" in raw:
        return "is not text"
    line = raw[:start].replace(b"\r\n", b"\n").replace(b"\r", b"\n").count(b"\n") + 1
    return f"is not UTF-8 text (byte 0x{raw[start]:02x} in line {line}): save it as UTF-8"
