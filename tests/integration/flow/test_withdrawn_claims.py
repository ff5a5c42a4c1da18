"""Tasks that arrive for a claim after its caller has given up."""

import asyncio

import pytest

from taskq.commands import ClaimTask
from taskq.testing import Broker


async def test_a_worker_that_ends_gives_back_their_starts(monkeypatch):
    with Broker() as broker:
        async with broker.async_client() as client:
            await client.limits.put("api", rate="100/h")
            await client.submit_many([{"queue": "calls", "limits": ["api"]}] * 5)
            session = client.worker()
            await session.complete((await session.claim(["calls"]))[0])
            send, answer = client.send, asyncio.get_running_loop().create_future()
            granted = asyncio.Queue()

            def delaying(command, *arguments, **how):
                if type(command) is not ClaimTask:
                    return send(command, *arguments, **how)
                send(command).add_done_callback(granted.put_nowait)
                return answer

            monkeypatch.setattr(client, "send", delaying)
            claim = asyncio.create_task(session.claim(["calls"], 4))
            reply = (await granted.get()).result()
            claim.cancel()
            with pytest.raises(asyncio.CancelledError):
                await claim
            asyncio.get_running_loop().call_soon(answer.set_result, reply)
            await session.deregister()
            (limit,) = await client.limits.list()
            assert (limit.started, limit.running, limit.waiting) == (1, 0, 4)
