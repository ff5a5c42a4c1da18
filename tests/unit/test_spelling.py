"""Single values with what quotes, editors and web pages add to them."""

import pytest

from taskq.text.spelling import plain, strange_signs, trimmed, with_plain_spaces


@pytest.mark.parametrize(
    "text",
    ["a b", " a b\r\n", '"a b"', "'a b '", "“a b”", "„a b“", "«\u00a0a b\u00a0»", "a\u00a0\u200bb"],
)
def test_the_value_itself(text: str) -> None:
    assert plain(text) == "a b"


@pytest.mark.parametrize("text", ["a", '"', "'a\"", "a's", '"a" b', "«a”"])
def test_quotes_that_do_not_belong_together_stay(text: str) -> None:
    assert plain(text) == text


def test_a_name_of_a_file_is_changed_at_its_ends_alone() -> None:
    assert trimmed('\u200b"My\u00a0Files"\u00a0') == "My\u00a0Files"


def test_places_in_a_text_stay() -> None:
    text = "a\t\u00a0\u200bb\n"
    assert with_plain_spaces(text) == "a   b\n"


def test_a_strange_sign_is_named() -> None:
    assert strange_signs("node\u20131") == "U+2013 EN DASH"
    assert strange_signs("node-1") == ""
