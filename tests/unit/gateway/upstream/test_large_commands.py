"""Large commands beside another tenant: in pieces, one at a time, and with the same answers."""

import asyncio

import pytest

from cluster.config import Config
from cluster.config.groups import Api
from cluster.gateway.process import bounds_of
from cluster.gateway.upstream import large_commands as module
from cluster.gateway.upstream.large_commands import PIECE_SIZE, LargeCommands
from taskq.commands import SubmitTask, SubmitTasks
from taskq.errors import ConnectionFailed, InvalidRequest, OutcomeUnknown
from taskq.messages.flow import Enqueue, NewTask
from taskq.results import BatchReply
from tests.integration.config.tested_keys import acts

SIZES = (2 * PIECE_SIZE, 10, PIECE_SIZE // 2, PIECE_SIZE // 2, 10)
BATCH = SubmitTasks([SubmitTask(None, "q", str(n), bytes(size)) for n, size in enumerate(SIZES)])


@pytest.fixture
def large(monkeypatch):
    monkeypatch.setattr(module, "ACTIVE_SECS", 1_000)
    made = LargeCommands(0)
    made.activity.note("quiet")
    made.activity.note("noisy")
    return made


class Node:
    def __init__(self, *errors):
        self.pieces, self._errors = [], list(errors)

    async def __call__(self, command):
        self.pieces.append("".join(task.name for task in command.tasks))
        if self._errors and (error := self._errors.pop(0)):
            raise error
        return BatchReply([[True, task.name] for task in command.tasks])


def test_only_large_commands_beside_another_tenant_are_concerned(large):
    assert large.concerns("noisy", BATCH)
    assert not large.concerns("noisy", SubmitTasks(BATCH.tasks[1:3]))
    alone = LargeCommands(0)
    alone.activity.note("noisy")
    assert not alone.concerns("noisy", BATCH)


async def test_a_batch_goes_in_pieces_unless_it_is_atomic(large):
    node = Node()
    reply = await large.send("noisy", BATCH, node)
    assert [name for _, name in reply.answers] == list("01234")
    await large.send("noisy", Enqueue([NewTask(*one) for one in BATCH.tasks], True), node)
    assert node.pieces == ["0", "12", "34", "01234"]


async def test_the_answer_tells_what_became_of_each_piece(large):
    refused = InvalidRequest("INVALID_REQUEST", "no")
    reply = await large.send("noisy", BATCH, Node(None, refused))
    assert [accepted for accepted, _ in reply.answers] == [True, False, False, True, True]
    with pytest.raises(InvalidRequest):
        await large.send("noisy", BATCH, Node(refused))
    with pytest.raises(OutcomeUnknown, match="the first 1 of the batch"):
        await large.send("noisy", BATCH, Node(None, ConnectionFailed("lost")))


async def test_a_tenant_waits_for_its_own_large_commands_and_not_for_ever(large, monkeypatch):
    started = asyncio.Event()

    async def never(_):
        started.set()
        await asyncio.Event().wait()

    node = Node()
    first = asyncio.create_task(large.send("noisy", BATCH, never))
    second = asyncio.create_task(large.send("noisy", BATCH, node))
    await started.wait()
    await large.send("quiet", BATCH, Node())
    monkeypatch.setattr(module, "DELAY_SECS_MAX", 0)
    await large.send("noisy", BATCH, Node())
    assert not node.pieces
    first.cancel()
    assert len((await second).answers) == 5


@acts("api.pacing_factor")
@pytest.mark.parametrize("factor", [0, 7])
async def test_a_rest_is_as_long_as_the_setting_says(factor, monkeypatch):
    now, node = [0.0], Node()

    async def pass_time(secs):
        now[0] += max(secs, 0)

    async def slow(command):
        await pass_time(0.01)
        return await node(command)

    monkeypatch.setattr(module, "monotonic", lambda: now[0])
    monkeypatch.setattr(module.asyncio, "sleep", pass_time)
    large = LargeCommands(bounds_of(Config(api=Api(pacing_factor=factor))).pacing_factor)
    large.activity.note("quiet")
    await large.send("noisy", BATCH, slow)
    assert now[0] == pytest.approx(0.01 * (3 + 2 * factor))
