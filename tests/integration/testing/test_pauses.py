"""The pause of a wait, in a broker whose time stands still."""

import pytest

import taskq
from taskq.messages.steps import LoadSteps, StepResult, Timer, Wait
from taskq.testing import Broker


@pytest.mark.parametrize("is_backoff", [False, True])
async def test_a_pause_ends_in_real_time_only_through_the_port(
    broker: Broker, is_backoff: bool
) -> None:
    results = [StepResult("charge", "backoff")] if is_backoff else []
    fields = {"results": results, "timers": [Timer("t", 60_000)], "until": "t", "pause_ms": 5}
    async with broker.async_client() as client, taskq.AsyncClient(broker.url) as outside:
        for queue, one in (("inside", client), ("outside", outside)):
            await one.submit(queue)
            (run,) = await one.worker().claim([queue])
            await one.call(Wait(run.task_id, run.token, 0, 1, **fields))
        (run,) = await outside.worker().claim(["inside", "outside"], wait=30)
        assert (run.queue, broker.elapsed) == ("outside", 0)
        assert (await outside.call(LoadSteps(run.task_id, run.token))).told == 0
        assert not await outside.worker().claim(["inside"])
