"""Which reads of a workflow's run may do without a read barrier, and which requests without the
worker's loop."""

import asyncio
from types import SimpleNamespace

import pytest

from taskq.client.leases.held import Held, Holding, LeasePhase
from taskq.client.network.direct import Miss
from taskq.errors import ErrorCode, refuse
from taskq.messages.steps import LoadSteps, PutSteps
from taskq.worker.step_requests import ask, ask_directly, lease_lost
from tests.unit.client.leases.test_held import task

LOAD, PUT = LoadSteps(bytes(16), 7), PutSteps(bytes(16), 7)
STALE = LOAD._replace(stale=True)


async def exchange(commands, *, is_behind=False):
    """What is sent for the requests of one run, and what the run gets."""
    sent, answers, held = [], [], {7: Holding(task(7), LeasePhase.OPEN, None)}
    reply = SimpleNamespace(retries_left=2)

    def request(command):
        sent.append(command)
        future = asyncio.get_running_loop().create_future()
        if is_behind and command == STALE:
            future.set_exception(lease_lost())
        else:
            future.set_result(reply)
        return future

    for command in commands:
        answered = asyncio.get_running_loop().create_future()
        ask(SimpleNamespace(request=request), held, command, answered.set_result)
        answers.append(await answered)
    assert answers == [reply] * len(commands)
    assert held[7].task.retries_left == 2
    return sent


async def test_only_the_first_request_of_a_run_may_be_stale():
    assert await exchange([LOAD, LOAD]) == [STALE, LOAD]
    assert await exchange([PUT, LOAD]) == [PUT, LOAD]


async def test_a_node_that_does_not_know_the_token_yet_costs_no_lease():
    assert await exchange([LOAD], is_behind=True) == [STALE, LOAD]


def directly(command, answer, phases=(LeasePhase.OPEN,)):
    """What `ask_directly` sends and returns, and whether the run counts as having asked."""
    sent, held = [], Held(1.0, 0.0)
    held.update({7 + at: Holding(None, phase, None) for at, phase in enumerate(phases)})
    direct = SimpleNamespace(ask=lambda command, _: sent.append(command) or answer)
    reply = ask_directly(SimpleNamespace(direct=direct, timeout=10.0), held, command)
    return sent, reply, held[7].has_asked


def test_only_a_lone_run_with_its_lease_asks_directly():
    assert directly(LOAD, "reply") == ([STALE], "reply", True)
    assert directly(PUT, "reply", [LeasePhase.OPEN] * 2) == ([], None, False)
    assert directly(PUT, "reply", [LeasePhase.LOST]) == ([], None, False)


@pytest.mark.parametrize("answer", [Miss.NOT_SENT, Miss.LOST, refuse(ErrorCode.STALE_TOKEN, "")])
def test_what_does_not_succeed_directly_is_left_to_the_loop(answer):
    assert directly(LOAD, answer) == ([STALE], None, answer is not Miss.NOT_SENT)
