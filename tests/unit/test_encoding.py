"""Text files as programs save them: the same text, or the advice to save them as UTF-8."""

import pytest

from taskq.text.encoding import NotText, decode

TEXT = "# the café\r\nbroker:\n  port: 7000\n"


def test_utf_8_needs_no_mark() -> None:
    assert decode(TEXT.encode()) == TEXT


@pytest.mark.parametrize("encoding", ["utf-8", "utf-16-le", "utf-16-be"])
@pytest.mark.parametrize("text", [TEXT, ""])
def test_a_mark_names_the_encoding_and_is_dropped(encoding: str, text: str) -> None:
    assert decode(f"\ufeff{text}".encode(encoding)) == text


@pytest.mark.parametrize("raw", [TEXT.encode("cp1252"), TEXT.encode("utf-16")[:-1], b"PK\x03\xff"])
def test_anything_else_is_to_be_saved_as_utf_8(raw: bytes) -> None:
    with pytest.raises(NotText, match="save it as UTF-8"):
        decode(raw)
