"""Which reads of a workflow's run may do without a read barrier."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace

from taskq.client.leases.held import Holding, Phase
from taskq.messages.steps import LoadSteps, PutSteps
from taskq.worker.step_requests import ask, lease_lost

LOAD, PUT = LoadSteps(bytes(16), 7), PutSteps(bytes(16), 7)
STALE = LOAD._replace(stale=True)


async def exchange(commands, *, is_behind=False):
    """What is sent for the requests of one run, and what the run gets."""
    sent, answers, held = [], [], {7: Holding(None, Phase.OPEN, None)}

    def request(command):
        sent.append(command)
        future = asyncio.get_running_loop().create_future()
        if is_behind and command == STALE:
            future.set_exception(lease_lost())
        else:
            future.set_result("reply")
        return future

    for command in commands:
        answered = asyncio.get_running_loop().create_future()
        ask(SimpleNamespace(request=request), held, command, answered.set_result)
        answers.append(await answered)
    assert set(answers) == {"reply"}
    return sent


async def test_only_the_first_request_of_a_run_may_be_stale():
    assert await exchange([LOAD, LOAD]) == [STALE, LOAD]
    assert await exchange([PUT, LOAD]) == [PUT, LOAD]


async def test_a_node_that_does_not_know_the_token_yet_costs_no_lease():
    assert await exchange([LOAD], is_behind=True) == [STALE, LOAD]
