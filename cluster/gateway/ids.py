"""Ids that make a command safe to repeat. The gateway repeats by itself after a lost answer, so it
fills in those that a client left out."""

from __future__ import annotations

from functools import cache
from typing import Any

from taskq.client.identifier import new_task_id


@cache
def id_field_of(shape: Any) -> str | None:
    """The field by which the cluster knows a repeat of such a command, if it has one."""
    return next((name for name in ("id", "change_id") if name in shape._fields), None)


def with_ids(command: Any) -> Any:
    """The command with an id; a batch of tasks with one for each."""
    if "tasks" in command._fields:
        return command._replace(tasks=[with_ids(task) for task in command.tasks])
    name = id_field_of(command.__class__)
    if name is None or getattr(command, name) is not None:
        return command
    return command._replace(**{name: new_task_id()})
