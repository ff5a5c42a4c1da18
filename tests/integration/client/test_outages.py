"""Long outages, and errors that nobody foresaw: whoever waits for an answer gets one."""

import asyncio
import itertools
import threading

import pytest

from taskq import AsyncClient, Client, ConnectionFailed
from taskq import commands as c
from taskq.client.network import link
from taskq.client.network.dial import Dialer
from taskq.client.runtime.loop_thread import LoopThread, loop_thread
from taskq.errors import ErrorCode, refuse
from tests.integration.client.scripted_node import ScriptedNode
from tests.waiting import until_async

# Doubling a float so often overflows.
MANY = 1_100


@pytest.mark.slow
async def test_after_any_number_of_rounds_the_client_is_back(monkeypatch, unused_tcp_port):
    rounds = itertools.count()
    pauses = []

    def pause(number: int) -> float:
        next(rounds)
        pauses.append(number)
        return 0.0

    monkeypatch.setattr(link, "_backoff_seconds", pause)
    async with AsyncClient(f"taskq://127.0.0.1:{unused_tcp_port}", timeout=60) as client:
        waiting = asyncio.create_task(client.submit("q"))
        await until_async(lambda: len(pauses) > MANY)
        async with ScriptedNode(port=unused_tcp_port) as node:
            await waiting
            assert len(node.tasks) == 1


async def test_a_node_that_refuses_for_hours_is_asked_on(monkeypatch):
    """A pause of nothing stands for the hours."""
    monkeypatch.setattr("taskq.client.calls.call.RETRY_SECONDS_MAX", 0.0)
    refusals = itertools.repeat(refuse(ErrorCode.UNAVAILABLE, "the disk is full"), MANY)
    async with ScriptedNode() as node, AsyncClient(node.url, timeout=60) as client:
        node.script = lambda command: (
            next(refusals, None)._replace(unknown=True)
            if isinstance(command, c.SubmitTask) and node.count(c.SubmitTask) <= MANY
            else None
        )
        await client.submit("q")
        assert node.count(c.SubmitTask) == MANY + 1


async def test_an_error_nobody_foresaw_reaches_everybody_who_waits(monkeypatch):
    async def round_(*_: object) -> None:
        raise ZeroDivisionError("a bug")

    monkeypatch.setattr(Dialer, "round", round_)
    async with ScriptedNode() as node, AsyncClient(node.url, timeout=30) as client:
        async with asyncio.timeout(5):
            answers = await asyncio.gather(
                client.submit("q"), client.stats(), client.ping(), return_exceptions=True
            )
        assert [type(answer) for answer in answers] == [ConnectionFailed] * 3
        assert "ZeroDivisionError: a bug" in str(answers[0])
        monkeypatch.undo()
        await client.submit("q")


async def test_an_error_at_one_address_does_not_keep_from_the_others(monkeypatch):
    opened = asyncio.get_running_loop().create_connection

    async def create_connection(make, host, port, **options):
        if port == 1:
            raise RuntimeError("cannot schedule new futures after shutdown")
        return await opened(make, host, port, **options)

    monkeypatch.setattr(asyncio.get_running_loop(), "create_connection", create_connection)
    async with ScriptedNode() as node:
        async with AsyncClient(f"taskq://127.0.0.1:1,{node.address}", timeout=5) as client:
            await client.submit("q")
        async with AsyncClient("taskq://127.0.0.1:1", timeout=0.3) as client:
            with pytest.raises(ConnectionFailed, match="after shutdown"):
                await client.submit("q")


async def test_whoever_cancels_all_tasks_does_not_leave_callers_behind(unused_tcp_port):
    async with AsyncClient(f"taskq://127.0.0.1:{unused_tcp_port}", timeout=30) as client:
        asked = client.send(c.GetStats())
        await asyncio.sleep(0.05)
        for task in asyncio.all_tasks() - {asyncio.current_task()}:
            task.cancel()
        async with asyncio.timeout(5):
            with pytest.raises(ConnectionFailed, match="cancelled"):
                await asked
        async with ScriptedNode(port=unused_tcp_port) as node:
            await client.submit("q")
            assert len(node.tasks) == 1


@pytest.mark.filterwarnings("ignore::pytest.PytestUnhandledThreadExceptionWarning")
def test_what_a_callback_raises_does_not_end_the_loop_of_all_clients():
    """`on_cancel` is the program's, and runs on the loop that all blocking clients share."""
    loop = loop_thread().loop

    def leave() -> None:
        raise SystemExit(1)

    for end in (leave, loop.stop):
        loop.call_soon_threadsafe(end)
        answered = []

        def ask(answered: list[Exception] = answered) -> None:
            try:
                Client("taskq://127.0.0.1:1", timeout=0.1).ping()
            except ConnectionFailed as error:
                answered.append(error)

        asking = threading.Thread(target=ask, daemon=True)
        asking.start()
        asking.join(5)
        assert answered


def test_where_no_thread_starts_the_caller_runs_the_loop(monkeypatch):
    """As in functions of `atexit` from Python 3.12 on."""

    def refuse_start(_: threading.Thread) -> None:
        raise RuntimeError("can't create new thread at interpreter shutdown")

    monkeypatch.setattr(threading.Thread, "start", refuse_start)
    thread = LoopThread()

    async def answer() -> int:
        await asyncio.sleep(0)
        return 42

    assert thread.run(answer()) == 42
    thread.loop.close()
