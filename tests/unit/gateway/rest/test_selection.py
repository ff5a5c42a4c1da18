"""What JSON says explicitly never widens an action."""

import pytest

from cluster.gateway.rest.documents import read_command
from taskq.messages.actions import ActOnTasks


def read(**given):
    return read_command(ActOnTasks, {"queue": "q", **given}, {"action": "delete"})


def test_an_empty_selection_is_refused():
    with pytest.raises(ValueError, match="task_ids: must be an array of 1 to"):
        read(task_ids=[])
    assert read().task_ids == []


def test_the_first_moment_is_not_any_time():
    assert read(until_at="1970-01-01T00:00:00Z").until_wall_ms == 1
