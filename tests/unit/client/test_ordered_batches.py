"""Requests that are under way together may reach the cluster in any order."""

import asyncio

import pytest

from taskq import TaskSpec
from taskq.client.calls.batch import submit_all
from taskq.limits import BATCH_COUNT_MAX
from taskq.results import BatchReply


@pytest.mark.parametrize("until_end", [False, True])
async def test_batches_with_ordered_tasks_go_one_at_a_time(until_end):
    events = []

    async def answer(batch):
        events.append("sent")
        await asyncio.sleep(0)
        events.append("answered")
        return BatchReply([[True, [task.id, False]] for task in batch.tasks])

    task = TaskSpec(queue="q", lane="a", lane_concurrency=1, until_end=until_end).command()
    tasks = [task] * (BATCH_COUNT_MAX + 1)
    answers = await submit_all(tasks, lambda batch, _: asyncio.create_task(answer(batch)), 5)
    assert len(answers) == len(tasks)
    assert events[1] == ("answered" if until_end else "sent")
