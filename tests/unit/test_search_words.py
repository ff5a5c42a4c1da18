"""What people type to find a task is reduced to the value, or completed to a name."""

import pytest

from taskq.text.search_words import WORD_COUNT_MAX, search_words, similar_names

NAMES = ["shop.report_daily", "shop.report", "shop.charge", ""]


@pytest.mark.parametrize(
    ("text", "value"),
    [
        ("order 4711", "4711"),
        ("#4711", "4711"),
        ("order_id: 4711", "4711"),
        ("order_id=4711", "4711"),
        ('{"order_id": 4711}', "4711"),
        ("Order #4711 is missing.", "4711"),
        ("“4711”", "4711"),
        ("4711.", "4711"),
        ("order\u00a04711\u200b", "4711"),
        ("invoice 2027/A-19.5", "2027/A-19.5"),
        ("<ann@example.org> wrote", "ann@example.org"),
        ("tenant acme", "acme"),
    ],
)
def test_the_value_in_a_text_is_its_first_word(text: str, value: str) -> None:
    assert search_words(text)[0] == value


@pytest.mark.parametrize("text", ["customer: Ann Lee", "customer='Ann Lee'", '"Ann Lee"'])
def test_a_value_with_a_space_is_also_tried_whole(text: str) -> None:
    assert "Ann Lee" in search_words(text)


@pytest.mark.parametrize("text", ["", "4711", "ann@example.org", "#", "..."])
def test_a_single_word_has_no_parts(text: str) -> None:
    assert search_words(text) == []


def test_a_long_text_has_few_words() -> None:
    assert len(search_words(" ".join(map(str, range(100))))) == WORD_COUNT_MAX


@pytest.mark.parametrize(
    ("text", "similar"),
    [
        ("Report", ["shop.report", "shop.report_daily"]),
        ("shop.chrage", ["shop.charge"]),
        ("chrage", ["shop.charge"]),
        ("refund", []),
    ],
)
def test_a_partial_or_misspelt_name_finds_the_names(text: str, similar: list[str]) -> None:
    assert similar_names(text, NAMES) == similar
