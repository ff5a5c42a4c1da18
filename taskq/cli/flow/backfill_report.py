"""What `taskq schedules backfill` says: how many tasks it made, and why they are fewer."""

from __future__ import annotations

import contextlib
from collections.abc import Sequence

from taskq.cli.terminal.output import note, print_json, print_text
from taskq.cli.terminal.quantity import counted
from taskq.client.handle import TaskHandle
from taskq.errors import NotFound
from taskq.results import TaskState
from taskq.terms import REPLACE

_REMEDY = "To run every due time, give the schedule a task without a unique key."


def report_backfill(name: str, handles: Sequence[TaskHandle], *, as_json: bool) -> None:
    """`handles` has one for each due time. Asks the cluster about those that were made."""
    made = [handle for handle in handles if not handle.joined]
    replaced = _replaced_count(made)
    if as_json:
        ids = [handle.id for handle in handles]
        print_json({"schedule": name, "ids": ids, "made": len(made), "replaced": replaced})
        return
    times = counted(len(handles), "due time")
    print_text(f"Schedule {name}: {times}, {counted(len(made), 'task')} created.")
    distinct = len({handle.id for handle in handles})
    if distinct < len(handles):
        note(f"They have the same unique key, and so share {counted(distinct, 'task')}. {_REMEDY}")
    elif len(made) < len(handles):
        had = counted(len(handles) - len(made), "due time")
        note(f"{had} already had a task, or joined one with the same unique key.")
    if replaced:
        note(f"{counted(replaced, 'task')} replaced by the next one (on_conflict). {_REMEDY}")


def _replaced_count(made: Sequence[TaskHandle]) -> int:
    count = 0
    for handle in made[:-1]:
        with contextlib.suppress(NotFound):  # it has ended, and is no longer kept
            status = handle.status()
            if status.terms.get("on_conflict") != REPLACE:
                break
            count += status.state is TaskState.CANCELLED
    return count
