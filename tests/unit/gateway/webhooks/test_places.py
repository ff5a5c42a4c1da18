"""Slow receivers leave places for the others."""

import asyncio

import pytest

from cluster.gateway.webhooks import receivers as module
from cluster.gateway.webhooks.receivers import Later, Places, Responsiveness

COUNT = 8


class Node:
    def __init__(self):
        self.slowed = asyncio.Event()
        self.places = Places(COUNT, self.slowed.set)
        self.tasks, self.open, self.most = [], 0, 0

    async def post(self, pace, until=None):
        async with self.places.place(pace, 30, 5):
            self.open += 1
            self.most = max(self.most, self.open)
            try:
                if until is not None:
                    await until.wait()
            finally:
                self.open -= 1

    async def post_to_silent(self, paces):
        self.tasks += [asyncio.create_task(self.post(one, asyncio.Event())) for one in paces]
        await asyncio.sleep(0)

    def aborted(self):
        return [task.exception() for task in self.tasks if task.done()]


@pytest.fixture
async def node(monkeypatch):
    monkeypatch.setattr(module, "SLOW_SECS", 0.005)
    node = Node()
    yield node
    for task in node.tasks:
        task.cancel()
    await asyncio.gather(*node.tasks, return_exceptions=True)
    assert node.most <= COUNT


async def test_a_backlog_for_silent_receivers_does_not_enter_the_reserve(node):
    await node.post_to_silent([Responsiveness(), Responsiveness()] * 16)
    await node.post(Responsiveness())
    assert not node.aborted()


@pytest.mark.parametrize("were_fast", [False, True])
async def test_any_number_of_silent_receivers_gives_way(node, were_fast):
    healthy, silent = Responsiveness(), [Responsiveness() for _ in range(3 * COUNT)]
    for pace in (healthy, *(silent if were_fast else ())):
        await node.post(pace)
    await node.post_to_silent(silent * 2)
    await asyncio.gather(*(node.post(pace) for pace in (healthy, Responsiveness()) * 10))
    assert {type(error) for error in node.aborted()} == {Later}


async def test_one_slow_request_does_not_keep_a_receiver_out(node):
    pace, answers = Responsiveness(), asyncio.Event()
    slow = asyncio.create_task(node.post(pace, answers))
    await node.slowed.wait()
    answers.set()
    await slow
    await node.post_to_silent([Responsiveness()] * 16)
    await node.post(pace)
    assert pace.is_slow is False


async def test_a_delivery_without_a_place_is_put_off(node):
    pace = Responsiveness()
    await node.post_to_silent([pace] * COUNT)
    with pytest.raises(Later):
        async with node.places.place(pace, 0.01, 5):
            pass
