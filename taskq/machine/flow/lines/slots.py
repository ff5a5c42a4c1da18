"""A task with `until_end` keeps its *slot*, the room for one run in its lane and limits.

    waits in a line --claim--> first run --stops--> in a line of keepers --ends--> the slot is free
          ^                        |
          +--returned unstarted----+

The first run counts like any other. If it stops before the end of its task, the task moves to a
line that differs only in `LineName.until_end`. There each task takes a slot, whatever its state,
and so a start needs no room and counts against no rate. Only a block or a closed limit holds it
back. Every end takes a task out of its line, and so frees the slot.

The move waits for the end of the run because a claim writes no head. Most tasks never make it.
`chaos/models/until_end.py` has the rule, and what goes wrong with simpler ones.
"""

from __future__ import annotations

from collections.abc import Iterable

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.machine.flow.lines.line import Line
from taskq.machine.flow.lines.memory import Flow
from taskq.machine.flow.lines.records import SLOT, key_of
from taskq.machine.live.state import State
from taskq.machine.store.task import Task, shown
from taskq.messages.steps import DEPTH_MAX
from taskq.messages.terms import NO_TERMS, Terms, limit_names


def keeps_slot(state: State, task: Task) -> bool:
    """Whether a task has a slot from an earlier run."""
    return task.line > 0 and state.memory(Flow).lines[task.line].keeps_slots


def note_slot(state: State, line: Line, task: Task, step: int) -> None:
    """A task with `until_end` takes (`step` 1) or frees (-1) a slot. Only questions read this."""
    key = key_of(SLOT, line.number) + task.id
    if step > 0:
        state.view.create(key, b"")
    else:
        state.view.delete(key)
    state.memory(Flow).records.count += step


def slot_owners(state: State, lines: Iterable[Line], count_max: int) -> list[bytes]:
    """The ids of at most so many tasks with `until_end` that have slots in these lines."""
    ids: list[bytes] = []
    for line in lines:
        if line.name.until_end and line.slots:
            prefix = key_of(SLOT, line.number)
            found = state.view.scan(prefix, None, min(line.slots, count_max - len(ids)))
            ids += [key[len(prefix) :] for key, _ in found]
            if len(ids) == count_max:
                break
    return ids


def keepers_from(state: State, task_id: bytes) -> list[Task]:
    """Those among a task and its ancestors that have `until_end`. They are read once in an entry,
    however many children the task makes."""
    known = state.memory(Flow).keepers_from
    if task_id not in known:
        family: list[Task] = []
        next_id = task_id
        # The id of a deleted ancestor can be used again, even by its descendant.
        while next_id and len(family) <= DEPTH_MAX and (task := state.tasks.load(next_id)):
            family.append(task)
            next_id = task.parent
        known[task_id] = [one for one in family if one.terms and one.terms.until_end]
    return known[task_id]


def why_no_slot(state: State, parent: bytes, queue: str, terms: Terms) -> Refusal | None:
    """Refuses a child that needs room where an ancestor keeps a slot. Even if there is room now,
    enough such ancestors would fill it, and wait for their children for ever."""
    if not (terms.lane_concurrency or terms.limits):
        return None
    for keeper in keepers_from(state, parent):
        kept = keeper.terms or NO_TERMS
        shared = [one for one in limit_names(terms.limits) if one in limit_names(kept.limits)]
        if shared:
            where, advice = f"limit {shared[0]}", "give the child another limit, or none"
        elif terms.lane_concurrency and (queue, terms.lane) == (keeper.queue, kept.lane):
            where, advice = f"lane {kept.lane}", "give the child another lane, or none"
        else:
            continue
        text = (
            f"the child could wait for ever for {where}, where its ancestor {shown(keeper.id)}"
            f" keeps a slot (until_end); {advice}"
        )
        return refuse(ErrorCode.INVALID_REQUEST, text)
    return None


def within_kept_slots(
    state: State, parent: bytes, queue: str, terms: dict[str, str]
) -> dict[str, str]:
    """Returns the written terms of a child that runs in the slots of its ancestors. They lack the
    limits and the lane's concurrency for which `why_no_slot` would refuse it."""
    terms = dict(terms)
    limits = limit_names(terms.pop("limits", ""))
    for keeper in keepers_from(state, parent):
        kept = keeper.terms or NO_TERMS
        limits = [name for name in limits if name not in limit_names(kept.limits)]
        if (queue, terms.get("lane")) == (keeper.queue, kept.lane):
            terms.pop("lane_concurrency", None)
    if limits:
        terms["limits"] = ",".join(limits)
    elif "lane_concurrency" not in terms:
        terms.pop("until_end", None)
    return terms
