"""Many people look; the node is asked once."""

import asyncio

import pytest

from cluster.gateway.page.asking import CACHED_COUNT_MAX, AnswerCache


async def test_who_asks_at_the_same_time_shares_the_answer() -> None:
    shared, asked = AnswerCache(), []

    async def make() -> int:
        asked.append(1)
        await asyncio.sleep(0)
        return len(asked)

    assert await asyncio.gather(*(shared.take("view", make) for _ in range(50))) == [1] * 50
    assert await shared.take("other", make) == 2
    shared.forget()
    assert await shared.take("view", make) == 3


async def test_errors_are_not_kept() -> None:
    shared = AnswerCache()

    async def fail() -> None:
        raise ValueError

    async def make() -> str:
        return "fine"

    with pytest.raises(ValueError):  # noqa: PT011
        await shared.take("view", fail)
    await asyncio.sleep(0)
    assert await shared.take("view", make) == "fine"


async def test_it_does_not_grow_without_end() -> None:
    shared = AnswerCache()

    async def make() -> int:
        return 1

    for number in range(2 * CACHED_COUNT_MAX):
        await shared.take(number, make)
    assert len(shared._answers) == CACHED_COUNT_MAX
