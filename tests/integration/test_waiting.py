"""What the tests' own `until` returns, and what it says when it fails."""

import pytest

from tests.waiting import NeverHappened, until, until_async


def test_it_returns_the_first_result_that_is_true() -> None:
    assert until([0, "second", "first", None].pop) == "first"


def test_a_failure_shows_the_condition_and_what_it_read() -> None:
    states = ["ready"]
    with pytest.raises(NeverHappened) as caught:
        until(lambda: "dead" in states, within_secs=0, seen=lambda: "the log")
    for words in ('"dead" in states', "states = ['ready']", "last seen: the log"):
        assert words in str(caught.value)


async def test_a_coroutine_is_awaited_before_it_is_judged() -> None:
    async def never() -> list[int]:
        return []

    with pytest.raises(NeverHappened, match=r"a leader\nlast result: \[\]"):
        await until_async(never, "a leader", within_secs=0)
