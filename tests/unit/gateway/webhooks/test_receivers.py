"""When a receiver gets its next request."""

import asyncio

import pytest

from cluster.gateway.webhooks import receivers as module
from cluster.gateway.webhooks import sender
from cluster.gateway.webhooks.receivers import Later, Receivers
from cluster.gateway.webhooks.sender import RETRY_SECS_MAX, retry_secs_of
from taskq.messages.webhook_url import Origin

ONE, OTHER_PORT = Origin("https", "a.example", 443), Origin("https", "a.example", 8443)
NOON = 1_798_804_800  # Fri, 01 Jan 2027 12:00:00 GMT


@pytest.mark.parametrize(
    ("headers", "secs"),
    [
        ({"retry-after": " 120 "}, 120),
        ({"retry-after": "9" * 5000}, RETRY_SECS_MAX),
        ({"retry-after": "Fri, 01 Jan 2027 12:01:00 GMT"}, 60),
        ({"retry-after": "Friday, 01-Jan-27 12:01:00 GMT"}, 60),
        ({"retry-after": "Fri Jan  1 12:01:00 2027"}, 60),
        ({"retry-after": "Fri, 01 Jan 2027 11:00:00 GMT"}, 0),
        ({"retry-after": "1 Jan 2027 11:00:09 GMT", "date": "1 Jan 2027 11:00:00 GMT"}, 9),
        *(({"retry-after": text}, None) for text in ("", "-1", "soon", "nan", "²")),
        ({"retry-after": f"1 Jan {'9' * 30} 11:00:00 GMT"}, None),
        ({}, None),
    ],
)
def test_retry_after(headers, secs):
    assert retry_secs_of(headers, NOON) == secs


async def later(receivers, origin):
    """For how long a delivery is put off; 0 if it has its turn."""
    try:
        async with receivers.turn(origin):
            return 0
    except Later as put_off:
        return put_off.secs


async def test_each_receiver_has_places_of_its_own(monkeypatch):
    monkeypatch.setattr(module, "TURN_SECS", 0.01)
    receivers = Receivers(1, 8)
    async with receivers.turn(ONE):
        assert await later(receivers, ONE) == module.LATER_SECS
        assert await later(receivers, OTHER_PORT) == 0
    assert await later(receivers, ONE) == 0


async def test_a_pause_holds_back_one_receiver_and_has_a_bound():
    receivers = Receivers(1, 8)
    async with receivers.turn(ONE) as receiver:
        receiver.pause(RETRY_SECS_MAX)
    for _ in range(2):
        assert await later(receivers, ONE) == pytest.approx(module.PAUSE_SECS_MAX, abs=30)
    assert await later(receivers, OTHER_PORT) == 0


async def test_a_receiver_that_is_down_is_tried_now_and_then(monkeypatch):
    monkeypatch.setattr(module, "DOWN_GAP_SECS", 60)
    receivers = Receivers(16, 128)
    for _ in range(module.DOWN_COUNT):
        async with receivers.turn(ONE) as receiver:
            receiver.was_silent()
    waits = await asyncio.gather(*(later(receivers, ONE) for _ in range(3)))
    assert [bool(secs) for secs in waits] == [False, True, True]


async def test_a_look_up_that_hangs_is_shared_and_delays_no_other_host(monkeypatch):
    asked, answers = [], asyncio.Event()

    async def look_up(host, port):
        asked.append(host)
        if host == ONE.host:
            await answers.wait()
        return [(0, ("127.0.0.1", port))]

    monkeypatch.setattr(sender, "look_up", look_up)
    resolve = sender.Resolver()
    first, *others = [asyncio.create_task(resolve(ONE)) for _ in range(5)]
    assert await resolve(ONE._replace(host="b.example")) == ["127.0.0.1"]
    first.cancel()
    answers.set()
    assert await asyncio.gather(*others) == [["127.0.0.1"]] * 4
    assert sorted(asked) == ["a.example", "b.example"]
