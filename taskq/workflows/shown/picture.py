"""Lays out a workflow as a diagram of bounded size.

Each *box* shows one step, or a group of steps. Boxes are arranged in *stages*, so that a box comes
after all boxes that it depends on. A workflow made with `taskq.graph` lists its dependencies in its
*plan*. In any other workflow, a step depends on the steps that had ended when it began.

Steps are given as `Entry` objects. `Entry.made` and `Entry.number` are the positions of a step's
beginning and end among the workflow's events, or 0 if they have not happened.
"""

import json
from collections import defaultdict
from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from taskq.client.features.steps import TaskSteps
from taskq.messages.steps import VALUE_SIZE_MAX, ReadSteps, StepPage
from taskq.workflows.plan import OUTLINE_KIND
from taskq.workflows.runs.records.history import CHILD
from taskq.workflows.shown.outline import WAITING, Entry, overall_state

# The maximum number of stages that are drawn.
STAGE_COUNT = 8
# The maximum number of boxes in a stage.
BOX_COUNT = 6
# In a long workflow, how many stages are drawn beyond the last stage that has begun.
_AHEAD_COUNT = 3
NOT_STARTED = "not started"

# For each part of a graph: its step name, its task name, and the indices of the parts it needs.
Plan = Sequence[tuple[str, str, Sequence[int]]]


@dataclass(slots=True)
class Box:
    """One step, or several steps of the same stage."""

    name: str
    stage: int
    entries: list[Entry]
    # The indices of the boxes that this box directly depends on.
    after: list[int] = field(default_factory=list)

    @property
    def state(self) -> str:
        """The common state of the box's steps, or a summary if their states differ."""
        if len({entry.state for entry in self.entries}) == 1:
            return self.entries[0].state
        has_ended = all(entry.number or entry.state == NOT_STARTED for entry in self.entries)
        return overall_state(self.entries) if has_ended else WAITING


class Picture(NamedTuple):
    """The boxes to draw, ordered by stage. `stage_count` includes stages that are not drawn."""

    boxes: list[Box]
    stage_count: int


def plan_question(task: TaskSteps) -> ReadSteps | None:
    """Returns the query for a graph's plan, or None if the task has no plan or hides it."""
    step = next((step for step in task.steps if step.kind == OUTLINE_KIND and step.size), None)
    if step is None or task.hidden:
        return None
    # `after` is exclusive, so this reads exactly the step that holds the plan.
    return ReadSteps(task.id.bytes, after=step.number - 1, limit=1, value_size_max=VALUE_SIZE_MAX)


def plan_in(page: StepPage) -> Plan | None:
    """Returns the plan in the reply to `plan_question`, or None if it is malformed.

    Any worker may have written the plan, so it is not trusted.
    """
    plan = []
    try:
        rows = json.loads(page.steps[0].value or b"")
        for index, (name, task, needs) in enumerate(rows):
            earlier = [int(needed) for needed in needs if 0 <= needed < index]
            plan.append((str(name), str(task), earlier))
    except ValueError, TypeError, IndexError, RecursionError:
        return None
    return plan


def not_started(plan: Plan, entries: Sequence[Entry]) -> list[Entry]:
    """Returns placeholder entries for the parts of a graph that have not started."""
    begun = {entry.name for entry in entries if entry.kind == CHILD}
    return [Entry(name, CHILD, NOT_STARTED, made=0) for name, _, _ in plan if name not in begun]


def of_plan(plan: Plan, entries: Sequence[Entry]) -> Picture:
    """Returns the picture of a graph, with the dependencies from its plan."""
    all_entries = [*entries, *not_started(plan, entries)]
    by_name = {entry.name: entry for entry in all_entries if entry.kind == CHILD}
    parts = [by_name[name] for name, _, _ in plan]
    stages: list[int] = []
    for _, _, needs in plan:
        # A part comes one stage after the latest part that it needs.
        stages.append(max((stages[needed] + 1 for needed in needs), default=0))
    picture = _picture(parts, [task for _, task, _ in plan], stages)

    # The index of the box of each part that is drawn, by step name.
    box_of = {entry.name: index for index, box in enumerate(picture.boxes) for entry in box.entries}
    for name, _, needs in plan:
        if name in box_of:
            needed_names = [parts[needed].name for needed in needs]
            needed_boxes = {box_of[needed] for needed in needed_names if needed in box_of}
            box = picture.boxes[box_of[name]]
            box.after = sorted(needed_boxes.union(box.after))
    return picture


def of_order(entries: Sequence[Entry]) -> Picture:
    """Returns the picture of a workflow without a plan, from the order of its steps."""
    parts = [entry for entry in entries if entry.is_work]
    picture = _picture(parts, [_label(part) for part in parts], _stages_by_order(parts))
    _connect_by_order(picture.boxes)
    return picture


def _label(part: Entry) -> str:
    """Returns the label by which steps are grouped: a child's task name, or else the kind."""
    if part.step and part.step.child_name:
        return part.step.child_name
    return part.kind


def _stages_by_order(parts: Sequence[Entry]) -> list[int]:
    """Returns the stage of each step.

    A step's stage is one above the highest stage of the steps that ended before it began.
    """
    # Each event is (position, whether it is an end, index of the step).
    events = [(part.made, False, index) for index, part in enumerate(parts)]
    events += [(part.number, True, index) for index, part in enumerate(parts) if part.number]
    stages = [0] * len(parts)
    next_stage = 0
    for _, is_end, index in sorted(events):
        if is_end:
            next_stage = max(next_stage, stages[index] + 1)
        else:
            stages[index] = next_stage
    return stages


def _connect_by_order(boxes: Sequence[Box]) -> None:
    """Sets `after` for each box, leaving out dependencies that follow from other dependencies."""
    # For each box, the position at which the first of its steps ended, or 0 if none has ended.
    first_ends = [
        min((entry.number for entry in box.entries if entry.number), default=0) for box in boxes
    ]
    # For each box so far, the indices of all boxes that it depends on.
    dependencies: list[set[int]] = []
    for box in boxes:
        last_start = max(entry.made for entry in box.entries)
        earlier = [index for index, other in enumerate(boxes) if other.stage < box.stage]
        # The box depends on an earlier box if any step there ended before any step here began.
        needed = {index for index in earlier if 0 < first_ends[index] < last_start}
        implied = {indirect for index in needed for indirect in dependencies[index]}
        box.after = sorted(needed - implied)
        dependencies.append(needed)


def _picture(parts: Sequence[Entry], labels: Sequence[str], stages: Sequence[int]) -> Picture:
    """Returns unconnected boxes for the stages around the workflow's current position."""
    stage_count = max(stages, default=-1) + 1
    begun = [stage for part, stage in zip(parts, stages, strict=True) if part.made]
    current = max(begun, default=0)
    # Draw `STAGE_COUNT` stages, ending `_AHEAD_COUNT` stages after the current stage. If the window
    # would begin before stage 0, it begins at stage 0 and ends later.
    preferred_end = min(current + 1 + _AHEAD_COUNT, stage_count)  # Exclusive.
    first = max(preferred_end - STAGE_COUNT, 0)
    by_stage: dict[int, list[tuple[str, Entry]]] = defaultdict(list)
    for part, label, stage in zip(parts, labels, stages, strict=True):
        if first <= stage < first + STAGE_COUNT:
            by_stage[stage].append((label, part))
    boxes = [box for stage in sorted(by_stage) for box in _boxes(stage, by_stage[stage])]
    return Picture(boxes, stage_count)


def _boxes(stage: int, parts: Sequence[tuple[str, Entry]]) -> list[Box]:
    """Returns a box for each step. If there are too many, steps with one label share a box."""
    if len(parts) <= BOX_COUNT:
        return [Box(part.name, stage, [part]) for _, part in parts]
    groups: dict[str, list[Entry]] = defaultdict(list)
    for label, part in parts:
        # The last box is kept free for "others".
        if label in groups or len(groups) < BOX_COUNT - 1:
            groups[label].append(part)
        else:
            groups["others"].append(part)
    boxes = []
    for label, members in groups.items():
        name = label if len(members) > 1 else members[0].name
        boxes.append(Box(name, stage, members))
    return boxes
