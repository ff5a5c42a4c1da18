"""Requests share a bound of memory, for their bodies and their answers."""

import asyncio
from typing import Any

import pytest

from cluster.gateway.http import body
from cluster.gateway.http.body import PIECE_SIZE, ResponseSender
from cluster.gateway.http.control import ConnectionControl
from cluster.gateway.page.asking import CACHED_SIZE_MAX, AnswerCache
from cluster.gateway.upstream.memory import PAGE_SIZE_MAX, Memory, answer_memory, fitting_reply
from taskq.limits import MIB
from taskq.messages.maps import ListKeys


async def test_requests_that_grow_together_all_end_within_the_bound() -> None:
    memory, peaks = Memory("bodies", 100, 0), []
    holdings = [memory.reservation(tenant, tenant) for tenant in "ab" * 30]

    async def grow(holding: Any) -> None:
        for size in range(10, 41, 10):
            await holding.wait(size, 30)
            peaks.append(sum(one.size for one in holdings))
            await asyncio.sleep(0)
        holding.release()

    await asyncio.gather(*map(grow, holdings))
    assert 100 < max(peaks) <= 100 + 2 * 40


def test_a_tenant_has_half_and_each_key_one_request_more() -> None:
    memory = Memory("bodies", 100, 5)
    asked = [("a", "1", 50), ("a", "1", 90), ("a", "1", 6), ("a", "1", 5), ("a", "2", 90)]
    taken = [memory.reservation(tenant, key).take(size) for tenant, key, size in asked]
    assert taken == [True, True, False, True, True]


def test_made_up_keys_gain_nothing_where_none_are_needed() -> None:
    memory = Memory("bodies", 100, 0)
    assert [memory.reservation("", key).take(100) for key in "abc"] == [True, True, False]


async def listing(command: ListKeys) -> Any:
    return [(b"k", bytes(MIB))] * min(command.limit, 12), b"cursor"


async def test_a_large_page_is_shortened() -> None:
    room = answer_memory().reservation("a", "a")
    pairs, _ = await fitting_reply(listing, ListKeys("m"), room)
    assert 0 < len(pairs) * MIB <= PAGE_SIZE_MAX <= room.size


async def test_replies_wait_for_those_that_are_not_read() -> None:
    memory = answer_memory()
    rooms = [memory.reservation("a", "a") for _ in range(20)]
    calls = {
        asyncio.create_task(fitting_reply(listing, ListKeys("m", limit=3), one)): one
        for one in rooms
    }
    assert await fitting_reply(listing, ListKeys("m"), memory.reservation("b", "b"))
    while calls:
        done, _ = await asyncio.wait(calls, return_when=asyncio.FIRST_COMPLETED)
        assert len(done) <= 3
        for call in done:
            assert len(call.result()[0]) == 3
            calls.pop(call).release()


class Reader(ConnectionControl):
    """Takes so many pieces, and then nothing more."""

    def __init__(self, count: int) -> None:
        self.count, self.is_cut_off = count, False
        self.messages: list[Any] = []

    async def send(self, message: Any) -> None:
        if len(self.messages) == self.count:
            await asyncio.Event().wait()
        self.messages.append(message)

    def cut_off(self) -> None:
        self.is_cut_off = True


@pytest.mark.parametrize(
    ("count", "secs", "is_awaited"), [(4, 999, True), (1, 0.02, False), (1, 999, True)]
)
async def test_a_reader_that_stalls_is_cut_off(
    monkeypatch: pytest.MonkeyPatch, count: int, secs: float, is_awaited: bool
) -> None:
    monkeypatch.setattr(body, "STALL_SECS", 0.01)
    memory, reader, data = Memory("answers", 0, 0), Reader(count), bytes(3 * PIECE_SIZE + 1)
    answer = ResponseSender(reader.send, reader, secs)
    answer.reservation = memory.reservation("a", "a")
    answer.reservation.take(1)
    others = [asyncio.create_task(memory.reservation("a", "a").wait(1, 30))] if is_awaited else []
    await answer.send({"type": "http.response.body", "body": data})
    assert reader.is_cut_off == (count < 4)
    if not reader.is_cut_off:
        assert b"".join(one["body"] for one in reader.messages) == data
        assert [one["more_body"] for one in reader.messages] == [True, True, True, False]
    answer.release()
    await asyncio.gather(*others)


async def test_a_large_view_of_the_page_is_not_kept() -> None:
    async def make() -> bytes:
        return bytes(CACHED_SIZE_MAX + 1)

    shared = AnswerCache()
    assert await shared.take("view", make) is not await shared.take("view", make)
