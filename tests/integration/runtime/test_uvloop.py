"""The asyncio client and the worker on uvloop, whose timers and transports are not asyncio's."""

import asyncio

import pytest
import uvloop

import taskq
from tests.integration.client.scripted_node import Raw, ScriptedNode


def run_strictly(coroutine) -> None:
    """An exception in a callback fails the test."""
    troubles = []

    async def main() -> None:
        asyncio.get_running_loop().set_exception_handler(lambda _, said: troubles.append(said))
        await coroutine

    uvloop.run(main())
    assert troubles == []


def test_a_deadline_that_has_come_disturbs_no_other_call(url: str) -> None:
    async def main() -> None:
        async with taskq.AsyncClient(url) as client:
            calls = client.ping(timeout=0), client.ping(), client.ping(timeout=0.0001)
            first, second, _ = await asyncio.gather(*calls, return_exceptions=True)
            assert isinstance(first, taskq.ConnectionFailed)
            assert isinstance(second, float)

    run_strictly(main())


def test_a_write_between_the_end_of_a_connection_and_its_notice(url: str) -> None:
    async def main() -> None:
        async with taskq.AsyncClient(url) as client:
            await client.ping()
            link = client.channel._link
            if link._dialing is not None:  # a connection may answer before it is adopted
                await link._dialing
            connection = link._connection
            asked = client.send(taskq.commands.GetStats())
            connection._transport.abort()
            connection.ping()
            assert isinstance(await asked, taskq.Stats)

    run_strictly(main())


def test_a_node_that_drops_every_call_is_tried_with_pauses() -> None:
    """On uvloop the connection ends before the task that opened it goes on."""

    async def main() -> None:
        async with ScriptedNode() as node, taskq.AsyncClient(node.url, timeout=0.5) as client:
            node.script = lambda command: Raw(bytes(64))
            with pytest.raises(taskq.OutcomeUnknown):
                await client.submit("q")
            assert 2 <= node.connection_count < 40

    run_strictly(main())


@pytest.mark.slow
@pytest.mark.parametrize("executor", ["process", "thread", "coroutine"])
def test_a_worker_runs_tasks(url: str, executor: str) -> None:
    function = "asyncio:sleep" if executor == "coroutine" else "time:sleep"
    sleep = b'{"args": [%s]}'

    async def main() -> None:
        worker = taskq.Worker(url, function, executor, concurrency=2, executor=executor)
        serving = asyncio.create_task(worker.serve())
        async with taskq.AsyncClient(url) as client:
            await asyncio.gather(
                *[await client.submit(executor, sleep % b"0.001") for _ in range(20)]
            )
            with pytest.raises(taskq.TaskFailed):
                await (await client.submit(executor, sleep % b"2", run_timeout=0.1, max_retries=0))
        worker.stop()
        await serving

    run_strictly(main())


@pytest.mark.parametrize("run_loop", [asyncio.run, uvloop.run], ids=["asyncio", "uvloop"])
def test_a_client_outlives_its_loops(url: str, run_loop) -> None:
    """As under `async_to_sync`, which makes a loop for each call."""
    client = taskq.AsyncClient(url)
    for _ in range(3):
        assert run_loop(client.ping()) >= 0
    run_loop(client.close())
