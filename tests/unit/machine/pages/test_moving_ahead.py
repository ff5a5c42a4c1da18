"""A task that is stored as a row of a page can be moved ahead."""

import pytest

from taskq import levels
from taskq.limits import PRIORITY_MAX
from taskq.messages.actions import ActOnIds
from tests.unit.machine.pages.backlog import Backlog


@pytest.mark.usefixtures("backlog")
@pytest.mark.parametrize("position", [0, 1, 63, 64, 69])
@pytest.mark.parametrize("size", [10, 2_000])
def test_a_row_starts_first_and_the_others_keep_their_order(position, size):
    backlog = Backlog(levels.READY_TASKS_MOVE_AHEAD)
    payload = b"x" * size
    ids = backlog.submit(70, payload=payload)
    later_ids = backlog.submit(3, payload=payload, priority=PRIORITY_MAX)
    assert sum(backlog.row_counts()) == 73
    urgent_id = ids.pop(position)
    backlog.apply(ActOnIds("run_next", [urgent_id]))
    tasks = backlog.claim(100)
    assert [task.task_id for task in tasks] == [urgent_id, *later_ids, *ids]
    assert tasks[0].payload == payload
    backlog.complete(tasks)
