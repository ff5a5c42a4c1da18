"""Shows the steps of a workflow and of its children for `taskq status`, as a tree or as JSON.

An `Entry` is a node of the displayed tree: either one step, or a group whose members are called
"parts". A `Gap` stands for entries that are omitted to keep the output short.
"""

import base64
import json
from collections.abc import Callable, Iterator, Sequence
from contextlib import suppress
from datetime import datetime
from typing import TYPE_CHECKING, Any, NamedTuple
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
from taskq.typed.codec import codec_of, may_be_whole
from taskq.workflows.shown.outline import (
    WAITING,
    Entry,
    Gap,
    abridged,
    outline,
    step_count,
    with_retries,
)
from taskq.workflows.shown.picture import not_started, plan_in, plan_question
from taskq.workflows.shown.undos import UNDO, entry_document

if TYPE_CHECKING:
    from rich.console import RenderableType

# The following six limits do not apply with `--all`.
CHILD_COUNT_MAX = 100  # The number of children whose steps are read.
NESTED_COUNT_MAX = STEP_COUNT_MAX  # The total number of steps that are read from children.
_TOP_COUNT = 40  # The number of entries that are shown for the workflow itself.
_NESTED_COUNT = 12  # The number of entries that are shown for each child.
_PART_COUNT = 6  # The number of parts that are shown for a group, such as a `gather`.
_ROW_COUNT = 80  # After this many rows, entries are shown without their nested entries.

_NAME_LENGTH = 48
_COLUMN_GAP = 2
# Optional columns are dropped until the result column has at least this width.
_TEXT_LENGTH_MIN = 36
_COLUMNS = ("step", "kind", "state", "began", "took", "task", "result")
_OPTIONAL_COLUMNS = ("began", "kind", "task")


class StepReader:
    """Reads the steps of a workflow and its children from the cluster.

    - `keys`: decrypts the steps' values.
    - `show_status`: is called with progress messages.
    - `whole`: whether to read all children and complete values, ignoring the limits.
    - `values`: whether to read the steps' values at all.
    """

    def __init__(
        self,
        client: Client,
        keys: AppKeys,
        show_status: Callable[[str], None],
        *,
        whole: bool,
        values: bool,
    ) -> None:
        self.client = client
        self.whole = whole
        # Becomes False if a child is skipped because of the limits.
        self.is_complete = True
        self._keys = keys
        self._show_status = show_status
        self._value_size = 0  # How many bytes of each step's value to read.
        if values:
            self._value_size = WHOLE_VALUES if whole else KIB
        self._child_count = 0  # The number of children read so far.
        self._nested_count = 0  # The total number of steps in those children.

    def read(self, task_id: UUID) -> TaskSteps:
        """Returns the steps of a task. Raises NotFound if the task does not exist."""
        return self._keys.steps(self.client, task_id, self._value_size)

    def entries(self, task: TaskSteps, began: datetime | None, note: str = "") -> list[Entry]:
        """Returns the entries to show for a workflow.

        `began` is the workflow's start time. `note` says what the workflow is waiting for, if it is
        suspended.
        """
        entries = outline(task, began, note)
        # A workflow that was declared as a graph stores a plan, which lists all of the graph's
        # tasks. The plan supplies entries for the tasks that have not started.
        request = plan_question(task)
        plan = None if request is None else plan_in(self.client.call(request))
        return entries + not_started(plan or [], entries)

    def of_child(self, step: StepStatus | None) -> TaskSteps | None:
        """Returns the steps of the child workflow that `step` started.

        Returns None if there is no such child, or if the limits have been reached.
        """
        if step is None or step.child_id is None or not step.child_has_steps:
            return None
        if step.kind != StepKind.CHILD:
            # A step that waits for the answer to a signal uses `child_id` for the signal's
            # receiver, which need not be a child.
            return None
        is_at_limit = self._child_count >= CHILD_COUNT_MAX or self._nested_count >= NESTED_COUNT_MAX
        if is_at_limit and not self.whole:
            self.is_complete = False
            return None
        self._child_count += 1
        self._show_status(f"Reading the steps of child {self._child_count:,}")
        try:
            child = self.read(step.child_id)
        except NotFound:
            return None
        self._nested_count += len(child.steps)
        return child


def steps_document(reader: StepReader, status: TaskStatus) -> dict[str, Any]:
    """Returns the fields that describe a workflow's steps in `taskq status --json`."""

    def documents(task: TaskSteps | None) -> list[dict[str, Any]] | None:
        if task is None:
            return None
        return [
            _document(step) | {"steps": documents(reader.of_child(step))} for step in task.steps
        ]

    task = reader.read(status.id)
    steps = documents(task)
    return {"steps": steps, "steps_size": task.size, "steps_complete": reader.is_complete}


def _document(step: StepStatus) -> dict[str, Any]:
    document: dict[str, Any] = to_json(step)
    content_type = document.pop("content_type")
    # Some steps record an event of an undo (a compensation task). Their values have a fixed format.
    undo_entry = entry_document(step.kind, step.name, step.value)
    if undo_entry is not None:
        return document | {"value": undo_entry, "value_base64": None}
    return document | value_document(step.value, step.size, content_type)


def value_document(data: bytes | None, size: int, content_type: str = "") -> dict[str, Any]:
    """Returns the JSON fields for a stored value whose full length is `size` bytes.

    The decoded value goes into "value" if `data` is complete and JSON can represent it exactly.
    Otherwise the bytes go into "value_base64".
    """
    document: dict[str, Any] = {"value": None, "value_base64": None}
    if data:
        codec = codec_of(content_type or None)
        if codec is not None and may_be_whole(data, size):
            with suppress(ValueError, TypeError, RecursionError):
                value = codec.decode(data)
                as_json = json.dumps(value, allow_nan=False, ensure_ascii=False).encode()
                if json.loads(as_json) == value:
                    return document | {"value": value}
        document["value_base64"] = base64.b64encode(data).decode()
        if sealed.key_id_of(data):
            document["encrypted"] = True
    return document


class _Row(NamedTuple):
    branch: str  # The tree-drawing characters in front of the entry's name.
    entry: Entry | Gap


def steps_table(reader: StepReader, status: TaskStatus) -> list[RenderableType]:
    """Returns the tree of steps as a table, followed by notes about anything that is omitted."""
    from rich.text import Text

    from taskq.cli.terminal.table import table

    task = reader.read(status.id)
    note = ""  # What the workflow is waiting for.
    if status.waits is not None and status.waits.code == WaitCode.SUSPENDED:
        note = status.waits.note
    tree = _Tree(reader)
    entries = with_retries(status, reader.entries(task, status.submitted_at, note))
    rows = list(tree.rows(entries, indent="", count=_TOP_COUNT))
    if not rows:
        return []
    wait_reasons = _reasons(reader, [row.entry for row in rows])
    now = task.time or datetime.now().astimezone()
    title = f"Steps ({step_count(entries):,}; {size_text(task.size)})"
    cells = [_cells(row, wait_reasons, now) for row in rows]
    result_width, shows_id_column = _result_layout(cells)
    for row, row_cells in zip(rows, cells, strict=True):
        row_cells[-1] = _result(row_cells[-1], row.entry, result_width)
    parts: list[RenderableType] = [
        table(title, _COLUMNS, cells, numbers=("took",), keep=_COLUMNS, spare=_OPTIONAL_COLUMNS)
    ]
    if not shows_id_column:
        parts += map(Text, _dead_children(rows))
    if task.count >= STEP_COUNT_MAX // 2:
        text = f"With signals and timers, it stores {task.count:,} of at most {STEP_COUNT_MAX:,}."
        parts.append(Text(text, style="dim"))
    if task.hidden:
        parts.append(Text("The values are hidden, as the arguments are.", style="dim"))
    if tree.is_abridged or not reader.is_complete:
        parts.append(Text("Some steps are left out; --all shows every one.", style="dim"))
    return parts


class _Tree:
    """Flattens nested entries into table rows. `is_abridged` says whether any were omitted."""

    def __init__(self, reader: StepReader) -> None:
        self.is_abridged = False
        self._reader = reader
        self._row_count = 0

    def rows(self, entries: Sequence[Entry], indent: str, count: int) -> Iterator[_Row]:
        """Yields the rows for `entries` and their descendants. `count` limits the entries shown."""
        shown = list(entries) if self._reader.whole else abridged(entries, count)
        self._row_count += len(shown)
        for position, entry in enumerate(shown, 1):
            is_last = position == len(shown)
            yield _Row(indent + ("└ " if is_last else "├ "), entry)
            if isinstance(entry, Gap):
                self.is_abridged = True
            else:
                yield from self._rows_below(entry, indent + ("  " if is_last else "│ "))

    def _rows_below(self, entry: Entry, indent: str) -> Iterator[_Row]:
        has_child_steps = entry.step is not None and entry.step.child_has_steps
        if not (entry.parts or has_child_steps):
            return
        if self._row_count >= _ROW_COUNT and not self._reader.whole:
            self.is_abridged = True
        elif entry.parts:
            yield from self.rows(entry.parts, indent, _PART_COUNT)
        else:
            child = self._reader.of_child(entry.step)
            if child is not None:
                yield from self.rows(
                    self._reader.entries(child, entry.began), indent, _NESTED_COUNT
                )


def _reasons(reader: StepReader, shown: Sequence[Entry | Gap]) -> dict[UUID | None, str]:
    """Returns the reason why each pending child is waiting, by the child's id."""
    entries = [entry for entry in shown if isinstance(entry, Entry)]
    # An entry gets a sequence number when it finishes. Until then, `number` is 0.
    pending = [entry for entry in entries if not entry.number]
    steps = [entry.step for entry in pending if entry.step]
    ids = [step.child_id for step in steps if step.child_id is not None]
    if not ids:
        return {}
    reasons = zip(ids, reader.client.explain(ids), strict=True)
    return {task_id: reason.text for task_id, reason in reasons if reason is not None}


def _cells(row: _Row, wait_reasons: dict[UUID | None, str], now: datetime) -> list[Any]:
    """Returns the cells of a row, in the order of `_COLUMNS`."""
    entry = row.entry
    if isinstance(entry, Gap):
        more = f"{row.branch}… {counted(len(entry.entries), 'more step')}"
        return [more, "", "", "", "", "", entry.text]
    child_id = None if entry.step is None else entry.step.child_id
    text = entry.text or wait_reasons.get(child_id, "")
    if entry.due is not None and entry.state == WAITING:
        text = f"until {moment_text(entry.due)}"
    if entry.step is not None and entry.kind != UNDO:
        # Show the child's task name, unless the entry's name already begins with that name.
        child_name = entry.step.child_name
        if not entry.name.startswith(child_name):
            text = f"{child_name}: {text}" if text else child_name
    if entry.attempt_count > 1:
        text = f"({entry.attempt_count:,} attempts) {text}".rstrip()
    took = ""
    # An instant event (`is_moment`), such as a signal, has no duration. Neither has a step in the
    # state "unfinished", which means that the workflow ended while the step was waiting.
    if entry.began is not None and not entry.is_moment and entry.state != "unfinished":
        elapsed = (entry.ended or now) - entry.began
        took = duration_text(round(max(elapsed.total_seconds(), 0), 3))
    name = row.branch + _truncate(entry.name, _NAME_LENGTH)
    began = moment_text(entry.began)
    return [name, entry.kind, state_text(entry.state), began, took, child_id or "", text]


def _dead_children(rows: Sequence[_Row]) -> Iterator[str]:
    """Yields a line with the id of each dead child, which the user needs to look up its error."""
    for _, entry in rows:
        if (
            isinstance(entry, Entry)
            and entry.state == "dead"
            and entry.step
            and entry.step.child_id
        ):
            yield f"Dead child {_truncate(entry.name, _NAME_LENGTH)}: {entry.step.child_id}"


def _result_layout(cells: Sequence[Sequence[object]]) -> tuple[int, bool]:
    """Returns the width of the result column, and whether the column of task ids fits.

    Results are truncated to this width, because a wrapped line would break the tree's branches.
    """
    widths = {}
    for index, name in enumerate(_COLUMNS[:-1]):  # All columns except the result.
        widest_cell = max(len(str(row[index])) for row in cells)
        widths[name] = max(len(name), widest_cell) + _COLUMN_GAP
    remaining = console().width - sum(widths.values()) - _COLUMN_GAP
    for name in _OPTIONAL_COLUMNS:
        if remaining < _TEXT_LENGTH_MIN:
            remaining += widths.pop(name)
    # If the terminal is still too narrow, the result column shrinks to half its usual minimum.
    return max(remaining, _TEXT_LENGTH_MIN // 2), "task" in widths


def _result(text: str, entry: Entry | Gap, length: int) -> str:
    """Truncates the text of a result cell to `length`.

    An answered signal is shown as "signal → answer". If both parts are long, each gets half of the
    width.
    """
    if isinstance(entry, Entry) and entry.answer:
        answer = f" → {entry.answer}"
        signal_length = max(length - len(answer), length // 2)
        text = (_truncate(text, signal_length) + answer).lstrip()
    return _truncate(text, length)


def _truncate(text: str, length: int) -> str:
    text = visible_line(text)
    return text if len(text) <= length else f"{text[: length - 1]}…"
