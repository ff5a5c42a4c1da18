"""Which connection to the node a client of the gateway gets."""

from __future__ import annotations

import asyncio
import socket
from typing import Any

import pytest

from cluster.gateway import links as module
from cluster.gateway.broker import GATEWAY, Broker, Caller
from taskq.commands import GetStats, PauseQueue
from taskq.errors import Unavailable


class FakeLink:
    """Says what it was made for, and answers when it is told to."""

    def __init__(self, *_: Any, reach: Any, **__: Any) -> None:
        self.loop = asyncio.get_running_loop()
        self.address = reach.args[1]
        self.calls: list[asyncio.Future[Any]] = []

    def send(self, *_: Any, **__: Any) -> asyncio.Future[Any]:
        self.calls.append(self.loop.create_future())
        return self.calls[-1]

    def end(self) -> None:
        for call in self.calls:
            call.cancel()


@pytest.fixture
def links(monkeypatch: pytest.MonkeyPatch) -> list[FakeLink]:
    made: list[FakeLink] = []

    def make(*given: Any, **named: Any) -> FakeLink:
        made.append(FakeLink(*given, **named))
        return made[-1]

    monkeypatch.setattr(module, "Link", make)
    return made


async def started(broker: Broker, caller: Caller, command: Any) -> asyncio.Task[Any]:
    task = asyncio.create_task(broker.call(caller, command))
    await asyncio.sleep(0)
    return task


async def test_a_key_has_one_connection_and_an_admin_act_its_own(links: list[FakeLink]) -> None:
    broker = Broker(socket.socket(), auth_enabled=True)
    asked = [
        (Caller("a", "h:1"), GetStats()),
        (Caller("a", "h:2"), GetStats()),
        (Caller("b", "h:2"), GetStats()),
        (Caller("a", "h:2"), PauseQueue("q")),
    ]
    tasks = [await started(broker, *one) for one in asked]
    assert [(link.address, len(link.calls)) for link in links] == [
        ("h:1", 2),
        ("h:2", 1),
        ("h:2", 1),
    ]
    broker.stop()
    await asyncio.gather(*tasks, return_exceptions=True)


async def test_a_client_without_an_address_is_not_the_gateway(links: list[FakeLink]) -> None:
    broker = Broker(socket.socket(), auth_enabled=True)
    tasks = [await started(broker, caller, GetStats()) for caller in (Caller(None, ""), GATEWAY)]
    assert [link.address for link in links] == ["unknown", ""]
    broker.stop()
    await asyncio.gather(*tasks, return_exceptions=True)


async def test_new_keys_have_places_of_their_own(links: list[FakeLink]) -> None:
    broker = Broker(socket.socket(), auth_enabled=True)
    good = await started(broker, Caller("good", "h:1"), GetStats())
    links[0].calls[0].set_result("stats")
    assert await good == "stats"
    crowd = [
        await started(broker, Caller(f"{number}", "h:1"), GetStats())
        for number in range(module.NEW_COUNT_MAX)
    ]
    with pytest.raises(Unavailable):
        await broker.call(Caller("one more", "h:1"), GetStats())
    again = await started(broker, Caller("good", "h:1"), GetStats())
    assert len(links[0].calls) == 2
    broker.stop()
    await asyncio.gather(again, *crowd, return_exceptions=True)
