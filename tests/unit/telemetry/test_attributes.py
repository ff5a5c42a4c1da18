import pytest

from taskq.functions.failure import describe
from taskq.telemetry.attributes import type_in


class Odd(Exception):
    def __str__(self) -> str:
        raise ValueError


@pytest.mark.parametrize(
    ("error", "name"),
    [
        (KeyError("tea"), "KeyError"),
        (ValueError(), "ValueError"),
        (ValueError("a: b\nc"), "ValueError"),
        (ExceptionGroup("many", [KeyError("tea")]), "ExceptionGroup"),
        (Odd(), f"{Odd.__module__}.Odd"),
    ],
)
def test_the_type_of_an_exception_is_found_in_its_text(error: Exception, name: str) -> None:
    assert type_in(describe(error)) == name


@pytest.mark.parametrize(
    "text", ["", "The payload is not JSON: x", "cancelled while it was running"]
)
def test_a_sentence_has_no_type(text: str) -> None:
    assert type_in(text) == "_OTHER"
