"""Supports the option `until_end`, with which a task keeps its slot between its runs.

A task that keeps a slot is a *keeper*. Slots are counted per line.

    waits in a line --claim--> first run --stops--> in a line of keepers --ends--> the slot is free
          ^                        |
          +--returned unstarted----+

The first run is counted like any other. If the run stops without ending the task, for example
before a retry, the task moves to a line of keepers. Every task in such a line occupies a slot,
whatever its state. Its later runs therefore need no free capacity, and count against no rate. Only
a block or a paused limit holds them back. When the task ends, it leaves the line and frees the
slot.

Moving the task at its first claim would cost an extra write of its record. Most tasks end in their
first run, and so never have to move.

`chaos/models/until_end.py` models this rule, and shows how simpler rules fail.
"""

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
    """Returns whether a task occupies a slot from an earlier run."""
    return task.line > 0 and state.memory(Flow).lines[task.line].keeps_slots


def note_slot(state: State, line: Line, task: Task, step: int) -> None:
    """Records that a task takes (`step` 1) or frees (`step` -1) a slot.

    Only `slot_owners` reads these records, to answer queries.
    """
    key = key_of(SLOT, line.number) + task.id
    if step > 0:
        state.view.create(key, b"")
    else:
        state.view.delete(key)
    state.memory(Flow).records.count += step


def slot_owners(state: State, lines: Iterable[Line], count_max: int) -> list[bytes]:
    """Returns the ids of up to `count_max` tasks with `until_end` that occupy slots in `lines`."""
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
    """Returns the tasks with `until_end` among a task and its ancestors.

    The result is cached during the current log entry, in which the task may submit many children.
    """
    cache = state.memory(Flow).keepers_from
    if task_id not in cache:
        family: list[Task] = []
        next_id = task_id
        # The depth is bounded because the chain can be a cycle: a descendant may reuse the id of a
        # deleted ancestor.
        while next_id and len(family) <= DEPTH_MAX:
            task = state.tasks.load(next_id)
            if task is None:
                break
            family.append(task)
            next_id = task.parent
        cache[task_id] = [member for member in family if member.terms and member.terms.until_end]
    return cache[task_id]


def why_no_slot(state: State, parent: bytes, queue: str, terms: Terms) -> Refusal | None:
    """Returns a refusal if a child needs a lane or limit in which an ancestor keeps a slot.

    The child is refused even if there is capacity now. Otherwise, parent workflows could take all
    slots, and then wait forever for children that cannot start. `terms` are the child's options.
    """
    if not (terms.lane_concurrency or terms.limits):
        return None
    for keeper in keepers_from(state, parent):
        keeper_terms = keeper.terms or NO_TERMS
        shared = [
            name for name in limit_names(terms.limits) if name in limit_names(keeper_terms.limits)
        ]
        if shared:
            resource = f"limit {shared[0]}"
            advice = "give the child another limit, or none"
        elif terms.lane_concurrency and (queue, terms.lane) == (keeper.queue, keeper_terms.lane):
            resource = f"lane {keeper_terms.lane}"
            advice = "give the child another lane, or none"
        else:
            continue
        text = (
            f"the child could wait for ever for {resource}, where its ancestor {shown(keeper.id)}"
            f" keeps a slot (until_end); {advice}"
        )
        return refuse(ErrorCode.INVALID_REQUEST, text)
    return None


def within_kept_slots(
    state: State, parent: bytes, queue: str, terms: dict[str, str]
) -> dict[str, str]:
    """Returns a copy of a child's options that lets it run within the slots of its ancestors.

    The copy omits the limits and the `lane_concurrency` for which `why_no_slot` would refuse the
    child.
    """
    terms = dict(terms)
    limits = limit_names(terms.pop("limits", ""))
    for keeper in keepers_from(state, parent):
        keeper_terms = keeper.terms or NO_TERMS
        limits = [name for name in limits if name not in limit_names(keeper_terms.limits)]
        if (queue, terms.get("lane")) == (keeper.queue, keeper_terms.lane):
            terms.pop("lane_concurrency", None)
    if limits:
        terms["limits"] = ",".join(limits)
    elif "lane_concurrency" not in terms:
        # Without limits or a `lane_concurrency`, the child has no slot to keep.
        terms.pop("until_end", None)
    return terms
