"""Text files as programs save them: the same text, or the reason why there is none."""

import codecs

import pytest

from taskq.text.encoding import NotText, decode

TEXT = "# the café\nbroker:\n  port: 7000\n"
MARKS = {"utf-16-le": codecs.BOM_UTF16_LE, "utf-16-be": codecs.BOM_UTF16_BE}
MARKS |= {"utf-32-le": codecs.BOM_UTF32_LE, "utf-32-be": codecs.BOM_UTF32_BE}
MARKS |= {"utf-8": codecs.BOM_UTF8}


@pytest.mark.parametrize("encoding", MARKS)
def test_every_unicode_encoding_with_a_mark_and_without(encoding: str) -> None:
    raw = TEXT.encode(encoding)
    assert decode(raw) == decode(MARKS[encoding] + raw) == TEXT


def test_line_ends_and_what_programs_leave_behind() -> None:
    assert decode(b"a\r\nb\rc\n") == "a\nb\nc\n"
    assert decode(b"a\n\x1a") == "a\n"
    # Two files with a mark each, one behind the other.
    assert decode((codecs.BOM_UTF8 + b"a\n") * 2) == "a\na\n"
    assert decode(b"") == decode(codecs.BOM_UTF16_LE) == ""


@pytest.mark.parametrize(
    ("raw", "words"),
    [
        (b"a\r\nb\nf\xfcr\n", "is not UTF-8 text .byte 0xfc in line 3.: save it as UTF-8"),
        (b"PK\x03\x04\xff\x00\x00", "is not text"),
        (b"a: b\0\n", "is not text"),
        (codecs.BOM_UTF16_LE + b"a\0b", "UTF-16 text, but ends in the middle of a character"),
    ],
)
def test_what_is_no_text(raw: bytes, words: str) -> None:
    with pytest.raises(NotText, match=words):
        decode(raw)
