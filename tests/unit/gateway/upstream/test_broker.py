"""Which connection to the node a client of the gateway gets."""

import asyncio
import socket
from typing import Any

import pytest

from cluster.gateway.upstream import links as module
from cluster.gateway.upstream.broker import GATEWAY, Broker, Caller
from cluster.gateway.upstream.memory import Memory
from taskq.commands import ClaimTask, GetStats, Nack, PauseQueue, RunAgain
from taskq.errors import ErrorCode, PermissionDenied, TaskqError, Unavailable
from taskq.messages.flow import PauseRun
from taskq.results import Claimed, ClaimedTask


class FakeLink:
    """Says what it was made for, and answers when it is told to."""

    def __init__(self, *_: Any, reach: Any, **__: Any) -> None:
        self.loop = asyncio.get_running_loop()
        self.address = reach.args[1]
        self.calls: list[asyncio.Future[Any]] = []
        self.commands: list[Any] = []

    def send_withdrawable(self, command: Any, secs: float) -> tuple[asyncio.Future[Any], Any]:
        return self.send(command), lambda: None

    def send(self, command: Any, *_: Any) -> asyncio.Future[Any]:
        self.commands.append(command)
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


CLAIM = ClaimTask(b"w" * 16, 1, 1, ["q"])
GRANTED = Claimed([ClaimedTask(b"t" * 16, 7, "q", "", b"", {}, 0, 1, 1000, None, 0)], 1)


async def settle() -> None:
    for _ in range(10):
        await asyncio.sleep(0)


@pytest.mark.parametrize(("is_stand_in", "release"), [(True, RunAgain), (False, Nack)])
async def test_an_undelivered_task_runs_again_only_if_no_other_gateway_can_deliver_it(
    links: list[FakeLink], is_stand_in: bool, release: type[RunAgain | Nack]
) -> None:
    broker = Broker(socket.socket(), auth_enabled=True)
    if is_stand_in:
        broker.stand_ins[CLAIM.worker_id] = broker  # any object that stays alive
    gone = await started(broker, Caller("a", "h:1"), CLAIM)
    gone.cancel()
    await settle()
    links[0].calls[0].set_result(Claimed([GRANTED.tasks[0]._replace(at_most_once=True)], 1))
    await settle()
    assert [type(command) for command in links[0].commands] == [ClaimTask, release]
    broker.stop()
    await asyncio.gather(gone, return_exceptions=True)


@pytest.mark.parametrize("is_repeated", [False, True])
async def test_tasks_for_a_client_that_has_gone_are_released_unless_it_asks_again(
    links: list[FakeLink], is_repeated: bool
) -> None:
    broker, caller = Broker(socket.socket(), auth_enabled=True), Caller("a", "h:1")
    gone = await started(broker, caller, CLAIM)
    gone.cancel()
    again = [await started(broker, caller, CLAIM)] if is_repeated else []
    await settle()
    links[0].calls[0].set_result(GRANTED)
    await settle()
    assert links[0].commands[1:] == [CLAIM if is_repeated else Nack(b"t" * 16, 7)]
    broker.stop()
    await asyncio.gather(gone, *again, return_exceptions=True)


@pytest.mark.parametrize("is_patient", [False, True])
async def test_a_claim_without_room_is_repeated_or_its_tasks_are_released(
    links: list[FakeLink], is_patient: bool
) -> None:
    broker, memory = Broker(socket.socket(), auth_enabled=True), Memory("answers", 0, 0)
    other, room = memory.reservation("", None), memory.reservation("", None)
    other.take(1)
    claim = asyncio.create_task(broker.call(Caller("a", "h:1"), CLAIM, reservation=room))
    await settle()
    links[0].calls[0].set_result(GRANTED)
    await settle()
    (other.release if is_patient else claim.cancel)()
    await settle()
    assert links[0].commands[1:] == [CLAIM if is_patient else Nack(b"t" * 16, 7)]
    links[0].calls[1].set_result(GRANTED)
    await asyncio.wait([claim])
    assert not is_patient or claim.result() == GRANTED
    broker.stop()


async def test_a_task_waits_also_if_its_key_may_not_close_the_limit(links: list[FakeLink]) -> None:
    broker = Broker(socket.socket(), auth_enabled=True)
    pause = await started(broker, Caller("a", "h:1"), PauseRun(b"t" * 16, 7, "shared", 900))
    links[0].calls[0].set_exception(PermissionDenied(ErrorCode.PERMISSION_DENIED, "no"))
    await settle()
    assert links[0].commands[1:] == [Nack(b"t" * 16, 7, 900)]
    links[0].calls[1].set_result("released")
    assert await pause == "released"
    broker.stop()


async def test_errors_name_no_address_that_does_not_exist() -> None:
    channel, other = socket.socketpair()
    other.close()
    broker = Broker(channel, auth_enabled=True)
    with channel, pytest.raises(TaskqError, match="this node") as caught:
        await broker.call(Caller("a", "h:1"), GetStats(), 0.1)
    assert "127.0.0.1" not in str(caught.value)
    broker.stop()
