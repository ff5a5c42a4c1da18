"""The steps of a workflow for `taskq status`, with those of its children: a tree, or a document."""

from __future__ import annotations

import base64
import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from typing import Any, NamedTuple
from uuid import UUID

from taskq.cli.tasks.app_keys import AppKeys
from taskq.cli.terminal.output import console, state_text, to_json
from taskq.cli.terminal.quantity import counted, moment_text, size_text
from taskq.client import Client
from taskq.client.features.steps import WHOLE_VALUES, StepStatus, TaskSteps
from taskq.client.views import TaskStatus
from taskq.errors import NotFound
from taskq.limits import KIB
from taskq.messages import sealed
from taskq.messages.steps import STEP_COUNT_MAX, StepKind
from taskq.results import WaitCode
from taskq.text.duration import duration_text
from taskq.text.visible import visible_line
from taskq.typed.codec import codec_of
from taskq.workflows.shown.outline import WAITING, Entry, Gap, abridged, outline, with_retries
from taskq.workflows.shown.picture import not_started, plan_in, plan_question
from taskq.workflows.shown.undos import UNDO, entry_document

# Without --all, the steps of so many children are read, and so many of their steps in all.
CHILD_COUNT_MAX = 100
NESTED_COUNT_MAX = STEP_COUNT_MAX
# Without --all, the entries of the task, of a child and of a gather that are drawn; and the rows
# after which no further child is opened.
_TOP_COUNT, _NESTED_COUNT, _PART_COUNT, _ROW_COUNT = 40, 12, 6, 80
_NAME_LENGTH = 48
# Other columns are left out until results have this width.
_TEXT_LENGTH_MIN = 36
_COLUMNS = ("step", "kind", "state", "began", "took", "task", "result")
_SPARE = ("began", "kind", "task")


class StepReader:
    """Reads the steps of a task, and of its children within bounds. `whole`: without bounds.
    `values=False` leaves values out. `tell` gets the progress."""

    def __init__(
        self,
        client: Client,
        keys: AppKeys,
        tell: Callable[[str], None],
        *,
        whole: bool,
        values: bool,
    ) -> None:
        self.client = client
        self.whole = whole
        # False once the steps of a child were left out.
        self.is_complete = True
        self._keys, self._tell = keys, tell
        self._value_size = 0
        if values:
            self._value_size = WHOLE_VALUES if whole else KIB
        self._child_count = self._nested_count = 0

    def read(self, task_id: UUID) -> TaskSteps:
        """Raises NotFound."""
        return self._keys.steps(self.client, task_id, self._value_size)

    def entries(self, task: TaskSteps, began: datetime | None, note: str = "") -> list[Entry]:
        """The outline; of a graph with the parts that have not started."""
        entries, question = outline(task, began, note), plan_question(task)
        plan = None if question is None else plan_in(self.client.call(question))
        return entries + not_started(plan or [], entries)

    def of_child(self, step: StepStatus | None) -> TaskSteps | None:
        """None if the step is no child with steps, or if the bounds are reached."""
        if step is None or step.child_id is None or not step.child_has_steps:
            return None
        if step.kind != StepKind.CHILD:  # it has asked a child
            return None
        is_enough = self._child_count >= CHILD_COUNT_MAX or self._nested_count >= NESTED_COUNT_MAX
        if is_enough and not self.whole:
            self.is_complete = False
            return None
        self._child_count += 1
        self._tell(f"Reading the steps of child {self._child_count:,}")
        try:
            found = self.read(step.child_id)
        except NotFound:
            return None
        self._nested_count += len(found.steps)
        return found


def steps_document(reader: StepReader, status: TaskStatus) -> dict[str, Any]:
    """What `--json` adds for a task with steps."""

    def documents(task: TaskSteps | None) -> list[dict[str, Any]] | None:
        if task is None:
            return None
        return [_document(one) | {"steps": documents(reader.of_child(one))} for one in task.steps]

    task = reader.read(status.id)
    steps = documents(task)
    return {"steps": steps, "steps_size": task.size, "steps_complete": reader.is_complete}


def _document(step: StepStatus) -> dict[str, Any]:
    document: dict[str, Any] = to_json(step)
    content_type = document.pop("content_type")
    undo_entry = entry_document(step.kind, step.name, step.value)
    if undo_entry is not None:
        return document | {"value": undo_entry, "value_base64": None}
    return document | value_document(step.value, step.size, content_type)


def value_document(data: bytes | None, size: int, content_type: str = "") -> dict[str, Any]:
    """The fields for a value of `size` bytes: as JSON if it is whole and JSON can carry it."""
    document: dict[str, Any] = {"value": None, "value_base64": None}
    if data:
        codec = codec_of(content_type or None)
        if codec is not None and len(data) == size:
            with suppress(ValueError, TypeError, RecursionError):
                value = codec.decode(data)
                if (
                    json.loads(json.dumps(value, allow_nan=False, ensure_ascii=False).encode())
                    == value
                ):
                    return document | {"value": value}
        document["value_base64"] = base64.b64encode(data).decode()
        if sealed.key_id_of(data):
            document["encrypted"] = True
    return document


class _Row(NamedTuple):
    branch: str
    entry: Entry | Gap


def steps_table(reader: StepReader, status: TaskStatus) -> list[Any]:
    """The tree as a table, and a line about what it leaves out."""
    from rich.text import Text

    from taskq.cli.terminal.table import table

    task = reader.read(status.id)
    is_suspended = status.waits is not None and status.waits.code == WaitCode.SUSPENDED
    note = status.waits.note if status.waits and is_suspended else ""
    tree = _Tree(reader)
    entries = reader.entries(task, status.submitted_at, note)
    rows = list(tree.rows(with_retries(status, entries), "", _TOP_COUNT))
    if not rows:
        return []
    why = _reasons(reader, [row.entry for row in rows])
    now = task.time or datetime.now().astimezone()
    title = f"Steps ({task.count:,} of at most {STEP_COUNT_MAX:,}; {size_text(task.size)})"
    cells = [_cells(row, why, now) for row in rows]
    length, has_ids = _room(cells)
    cells = [
        (*others, _result(text, row.entry, length))
        for row, (*others, text) in zip(rows, cells, strict=True)
    ]
    parts: list[Any] = [
        table(title, _COLUMNS, cells, numbers=("took",), keep=_COLUMNS, spare=_SPARE)
    ]
    if not has_ids:
        parts += map(Text, _dead_children(rows))
    if task.hidden:
        parts.append(Text("The values are hidden, as the arguments are.", style="dim"))
    if tree.is_abridged or not reader.is_complete:
        parts.append(Text("Some steps are left out; --all shows every one.", style="dim"))
    return parts


class _Tree:
    def __init__(self, reader: StepReader) -> None:
        self.is_abridged = False
        self._reader = reader
        self._count = 0

    def rows(self, entries: Sequence[Entry], indent: str, count: int) -> Iterator[_Row]:
        shown = list(entries) if self._reader.whole else abridged(entries, count)
        self._count += len(shown)
        for place, one in enumerate(shown, 1):
            is_last = place == len(shown)
            yield _Row(indent + ("└ " if is_last else "├ "), one)
            if isinstance(one, Gap):
                self.is_abridged = True
            else:
                yield from self._below(one, indent + ("  " if is_last else "│ "))

    def _below(self, entry: Entry, indent: str) -> Iterator[_Row]:
        if not (entry.parts or (entry.step is not None and entry.step.child_has_steps)):
            return
        if self._count >= _ROW_COUNT and not self._reader.whole:
            self.is_abridged = True
        elif entry.parts:
            yield from self.rows(entry.parts, indent, _PART_COUNT)
        elif (child := self._reader.of_child(entry.step)) is not None:
            yield from self.rows(self._reader.entries(child, entry.began), indent, _NESTED_COUNT)


def _reasons(reader: StepReader, shown: Sequence[Entry | Gap]) -> dict[UUID | None, str]:
    """Why the open children wait."""
    steps = [one.step for one in shown if isinstance(one, Entry) and one.step and not one.number]
    ids = [step.child_id for step in steps if step.child_id is not None]
    reasons = zip(ids, reader.client.explain(ids) if ids else [], strict=True)
    return {task_id: reason.text for task_id, reason in reasons if reason is not None}


def _cells(row: _Row, why: dict[UUID | None, str], now: datetime) -> tuple[Any, ...]:
    one = row.entry
    if isinstance(one, Gap):
        more = f"{row.branch}… {counted(len(one.entries), 'more step')}"
        return more, "", "", "", "", "", one.text
    child_id = None if one.step is None else one.step.child_id
    text = one.text or why.get(child_id, "")
    if one.due is not None and one.state == WAITING:
        text = f"until {moment_text(one.due)}"
    if one.step is not None and one.kind != UNDO and not one.name.startswith(one.step.child_name):
        text = f"{one.step.child_name}: {text}" if text else one.step.child_name
    took = ""
    if one.began is not None and not one.is_moment and one.state != "unfinished":
        took = duration_text(round(max(((one.ended or now) - one.began).total_seconds(), 0), 3))
    name = row.branch + _cut(one.name, _NAME_LENGTH)
    began = moment_text(one.began)
    return (
        name,
        one.kind,
        state_text(one.state),
        began,
        took,
        child_id or "",
        text,
    )


def _dead_children(rows: Sequence[_Row]) -> Iterator[str]:
    """Their ids lead to their errors, so they are shown even if their column is not."""
    for _, one in rows:
        if isinstance(one, Entry) and one.state == "dead" and one.step and one.step.child_id:
            yield f"Dead child {_cut(one.name, _NAME_LENGTH)}: {one.step.child_id}"


def _room(cells: Sequence[Sequence[Any]]) -> tuple[int, bool]:
    """The width of the last column, and whether the ids fit beside it. A folded line would break
    the branches of the tree."""
    sizes = {
        name: max(len(name), *(len(str(row[at])) for row in cells)) + 2
        for at, name in enumerate(_COLUMNS[:-1])
    }
    for name in _SPARE:
        if console().width - sum(sizes.values()) - 2 < _TEXT_LENGTH_MIN:
            del sizes[name]
    return max(console().width - sum(sizes.values()) - 2, _TEXT_LENGTH_MIN // 2), "task" in sizes


def _result(text: str, entry: Entry | Gap, length: int) -> str:
    """A long signal leaves half of the room to its answer."""
    if isinstance(entry, Entry) and entry.answer:
        answer = f" → {entry.answer}"
        text = (_cut(text, max(length - len(answer), length // 2)) + answer).lstrip()
    return _cut(text, length)


def _cut(text: str, length: int) -> str:
    text = visible_line(text)
    return text if len(text) <= length else f"{text[: length - 1]}…"
