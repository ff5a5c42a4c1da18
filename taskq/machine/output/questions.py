"""Answers queries for a task's output and log.

Output is a bounded sequence of numbered entries, whose oldest entries are dropped. `head` is its
main record. There are three kinds of entry:

- `PIECE` has data that the task wrote.
- `AGAIN` says that a step is running again, so the reader must discard the step's earlier pieces.
- `GAP` says that some entries are lost.

A reader's cursor has two parts. `after` is the number of the last entry that it has read, and
`origin` identifies the sequence to which that number belongs.
"""

from typing import Final

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import KIB, SKIPPED_TOKEN_COUNT
from taskq.machine.live.feature import OutputStatus
from taskq.machine.live.scope import KeyScope, covers
from taskq.machine.live.state import State
from taskq.machine.output.marks import marks_after, name_of
from taskq.machine.output.memory import HEAD, OutputHead, Outputs
from taskq.machine.reads.hiding import is_hidden
from taskq.machine.store.task import COMPLETED, Task, no_task, shown
from taskq.messages import output
from taskq.messages.output import (
    Entry,
    EntryKind,
    LogLine,
    LogPage,
    OutputPage,
    ReadLog,
    ReadOutput,
)

_PIECE: Final[str] = EntryKind.PIECE.value
_AGAIN: Final[str] = EntryKind.AGAIN.value
_GAP: Final[str] = EntryKind.GAP.value
# A page ends once it exceeds this many bytes.
_PAGE_SIZE: Final = 512 * KIB
# A *mark* records where a step's output last began. One call of `_missed` reads at most this many.
MARK_COUNT = 500


def read_output(state: State, question: ReadOutput, scope: KeyScope | None) -> OutputPage | Refusal:
    """Returns the entries after the reader's cursor, with the task's state and progress.

    Refuses an unknown task with `NOT_FOUND`, and an invalid cursor with `WRONG_STATE`.
    """
    task = state.tasks.load(question.task_id)
    if task is None or not covers(scope, task.queue):
        return no_task(question.task_id)
    head = state.memory(Outputs).head_of(task)
    origin = _origin(state, head)
    refusal = _why_invalid_cursor(head, origin, question)
    if refusal is not None:
        return refusal
    entries, after = _missed(state, head, question.after)
    # Add stored entries only if `_missed` has covered all the dropped entries.
    if after >= head.output.dropped:
        bytes_left = _PAGE_SIZE
        # Steps are stored by label, such as "answer #2". This caches the name for each label.
        names = {"": ""}
        for number, stored_label, piece in head.output.items_after(state.view, after):
            if len(entries) >= output.PAGE_COUNT_MAX or bytes_left < 0:
                break
            label = stored_label
            # An `AGAIN` is stored as None, and a `GAP` as empty bytes.
            if piece:
                kind = _PIECE
            elif piece is None:
                kind = _AGAIN
            else:
                kind = _GAP
                label = ""
            if label not in names:
                names[label] = name_of(state.view, head, label)
            entries.append(Entry(number, kind, label, piece or b"", names[label]))
            after = number
            bytes_left -= len(stored_label) + len(names[label]) + len(piece or b"")
    progress = head.progress, head.progress_of, head.progress_version
    has_more = after < head.output.last
    return OutputPage(entries, after, origin, has_more, task.state, *progress, _content_type(task))


def _origin(state: State, head: OutputHead) -> int:
    """Returns the origin for readers' cursors, or 0 if the task has no output.

    Restoring a backup must invalidate all cursors, because the numbers of lost entries are reused.
    Each restore makes the counter `state.token` jump by `SKIPPED_TOKEN_COUNT`. The origin includes
    the number of these jumps, and so changes with each restore.
    """
    if not head.origin:
        return 0
    jump_count = state.token // SKIPPED_TOKEN_COUNT
    return head.origin + jump_count * SKIPPED_TOKEN_COUNT


def _why_invalid_cursor(head: OutputHead, origin: int, question: ReadOutput) -> Refusal | None:
    """Returns a refusal if the reader's cursor does not belong to this output."""
    # A reader sends the origin 0 if it does not know the origin yet.
    if question.origin not in (0, origin):
        reason = "the cursor is of another task, an earlier one with this id, or predates a restore"
    elif question.after > head.output.last:
        reason = f"{question.after} is beyond the end of the output, which is at {head.output.last}"
    else:
        return None
    text = f"after: {reason}; read task {shown(question.task_id)} from the beginning"
    return refuse(ErrorCode.WRONG_STATE, text)


def _missed(state: State, head: OutputHead, after: int) -> tuple[list[Entry], int]:
    """Summarizes the dropped entries that a reader has missed. Also returns the new `after`.

    The summary has the missed `AGAIN` entries, followed by one `GAP`. The `AGAIN` entries are
    rebuilt from *marks*, which record where each step last began (`marks.py`).
    """
    entries: list[Entry] = []
    dropped = head.output.dropped
    if after >= dropped:
        return entries, after
    if after:  # A reader that starts at the beginning has nothing to discard.
        marks = list(marks_after(state.view, head, after, MARK_COUNT))
        for number, step, is_again in marks:
            if is_again and number <= dropped:
                name = name_of(state.view, head, step)
                # The `GAP` will have the number `dropped`. Use a lower number, so that a reader
                # that resumes after this entry still gets the `GAP`.
                entries.append(Entry(min(number, dropped - 1), _AGAIN, step, b"", name))
        if len(marks) == MARK_COUNT:
            last_number, _, _ = marks[-1]
            if last_number < dropped:
                return entries, last_number  # The next page continues with the remaining marks.
    entries.append(Entry(dropped, _GAP, "", b""))
    return entries, dropped


def awaited(state: State, question: ReadOutput) -> list[bytes]:
    """Returns the events that a long-polling reader waits for, or [] if it can be answered now.

    The task's id stands for the end of the task, and the key of its head stands for a new write.
    """
    task = state.tasks.load(question.task_id)
    if task is None or task.state >= COMPLETED:  # The states from COMPLETED on are final.
        return []
    head = state.memory(Outputs).head_of(task)
    if question.after != head.output.last:
        return []
    if question.origin not in (0, _origin(state, head)):  # 0 means "not known yet".
        return []
    if question.progress_version in (None, head.progress_version):
        return [task.id, HEAD + task.id]
    return []


def continues(state: State, question: ReadOutput) -> bool:
    """Returns whether a read can be answered without confirming that this node is up to date.

    That is safe if the reader is long-polling, the reader is not ahead of this node, and the task
    has not ended. Entries never change, so any entries that this node lacks arrive in a later
    answer.
    """
    # `recent` is a cache that never contains the head of an ended task.
    head = state.memory(Outputs).recent.get(question.task_id)
    return (
        head is not None
        and question.wait_ms > 0
        and question.origin == _origin(state, head)
        and question.after <= head.output.last
        and (question.progress_version or 0) <= head.progress_version
    )


def read_log(state: State, question: ReadLog, scope: KeyScope | None) -> LogPage | Refusal:
    """Returns a page of a task's log lines. May refuse with `NOT_FOUND`."""
    task = state.tasks.load(question.task_id)
    if task is None or not covers(scope, task.queue):
        return no_task(question.task_id)
    if is_hidden(state, task):
        return LogPage(lines=[], after=None, dropped=0, hidden=True)
    log = state.memory(Outputs).head_of(task).log
    lines: list[LogLine] = []
    cursor = None
    items = log.items_after(state.view, question.after)
    for scanned_count, (number, attempt, line) in enumerate(items):
        if scanned_count == output.PAGE_COUNT_MAX:
            # This line has not been handled, so the next page must begin with it.
            cursor = number - 1
            break
        if question.attempt in (None, attempt):
            lines.append(LogLine(number, attempt, line or b""))
    return LogPage(lines, cursor, log.dropped, hidden=False, content_type=_content_type(task))


def status_of(state: State, task: Task) -> OutputStatus:
    """Returns a task's progress, and whether it has written any output or log lines."""
    head = state.memory(Outputs).head_of(task)
    return OutputStatus(head.progress, head.progress_of, head.output.last > 0, head.log.last > 0)


def _content_type(task: Task) -> str:
    return task.headers.get("content-type", "")
