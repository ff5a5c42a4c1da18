"""Tracks which run wrote each step's output, so that readers learn when a step runs again.

A task's output is a bounded sequence of numbered items, and `head` is its main record. When a step
runs again, a *notice* in the sequence tells readers to discard the step's earlier output.

A step's first write creates two records, which remain after the step's items have been dropped:

- The *name record* has the step's *writer* and the number of its mark. The writer is the lease
  token of the run that wrote the output. It is 0 if nothing was written since the last notice.
- The *mark* is stored under the number of the step's latest notice, or else of its first item. A
  slow reader learns from the marks which notices it has missed.

Both records identify a step by its *label*, which is usually its name (see `label_of`). The empty
label stands for output that is written outside any step.
"""

import re
from collections.abc import Iterator
from typing import Final

from taskq.machine.output.memory import MARK, NAME, OutputHead
from taskq.machine.records import keys
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View
from taskq.messages.steps import STEP_COUNT_MAX, STEP_NAME_SIZE_MAX

# The maximum number of marks per task: one for each step, and one for the empty label. Only a
# workflow that restarts itself can exceed this. Its oldest marks are then deleted.
COUNT_MAX = STEP_COUNT_MAX + 1
# A step is unfinished if it has output but no result. The head lists up to this many such steps,
# which get their notices as soon as the next run starts. A step that is not listed gets its notice
# when it writes again or ends.
UNFINISHED_COUNT_MAX: Final = 16
# The estimated size of a step's two records, without the label.
_RECORDS_SIZE: Final = 60
# Matches a numbered label, such as "answer #2". Captures the name and the number.
_LABEL: Final = re.compile(r"(.+) #([1-9][0-9]{0,17})", re.DOTALL)


def label_of(view: View, head: OutputHead, step: str) -> str:
    """Returns the label under which a step's output is stored.

    Readers discard output by label. If a step of the same name wrote output before the workflow
    restarted, the new step therefore gets a numbered label, such as "answer #2".
    """
    if not head.restart_count or not step:
        return step
    # The original execution counts as #1, so the first restart is #2.
    suffix = f" #{head.restart_count + 1}"
    label = step[: STEP_NAME_SIZE_MAX - len(suffix)] + suffix
    record = view.get(_name_key(head, step))
    if record is None:
        # `forget_oldest` may have deleted the record of the plain name. If this step already has
        # output under the numbered label, it must keep that label.
        needs_number = view.get(_name_key(head, label)) is not None
    else:
        needs_number = _predates_restart(head, record)
    return label if needs_number else step


def name_of(view: View, head: OutputHead, label: str) -> str:
    """Returns the name of the step that has this label. This is the inverse of `label_of`.

    A user may also name a step "order #2". The number is therefore removed only if the records show
    that a restart has added it.
    """
    match = _LABEL.fullmatch(label) if head.restart_count else None
    if match is None:
        return label
    name = str(match[1])
    number = int(match[2])
    latest_number = head.restart_count + 1
    if not 2 <= number <= latest_number:
        return label
    name_record = view.get(_name_key(head, name))
    label_record = view.get(_name_key(head, label))
    if name_record is None:
        # A number is added only if the plain name was already in use.
        return label
    if (
        label_record is not None
        and number == latest_number
        and _predates_restart(head, label_record)
    ):
        return label  # The label was in use before the restart that could have generated it.
    return name


def _predates_restart(head: OutputHead, name_record: bytes) -> bool:
    """Returns whether a step has output from before the workflow's latest restart."""
    writer: int = unpack(name_record)[0]
    return 0 < writer <= head.restart_token


def begin_again(view: View, head: OutputHead, step: str, token: int) -> bool:
    """Adds a notice if a step has output from another run, and returns whether it added one.

    `step` is the step's label, and `token` is the lease token of the current run.
    """
    name_key = _name_key(head, step)
    record = view.get(name_key)
    if record is None:
        return False
    writer, number = unpack(record)
    if writer in (0, token):
        return False
    head.output.add(view, step, [None])  # The item None is the notice.
    # Clear the step that wrote last, so that the next write calls `note_writer` again.
    head.step = None
    view.delete(_mark_key(head, number))
    _create_mark(view, head, head.output.last, step, is_notice=True)
    view.put(name_key, pack(0, head.output.last))  # The step has no writer now.
    return True


def note_writer(view: View, head: OutputHead, step: str, token: int) -> None:
    """Records that the run `token` is about to write output under the label `step`.

    The caller must have called `begin_again` first.
    """
    name_key = _name_key(head, step)
    record = view.get(name_key)
    head.step = step
    if step and step not in head.unfinished and len(head.unfinished) < UNFINISHED_COUNT_MAX:
        head.unfinished.append(step)
    if record is not None:
        _, number = unpack(record)
        view.put(name_key, pack(token, number))
        return
    if head.mark_count >= COUNT_MAX:
        forget_oldest(view, head, count=1)
    number = head.output.last + 1
    view.create(name_key, pack(token, number))
    _create_mark(view, head, number, step, is_notice=False)
    head.mark_count += 1
    head.mark_size += size_of(step)


def _create_mark(view: View, head: OutputHead, number: int, step: str, *, is_notice: bool) -> None:
    view.create(_mark_key(head, number), pack(step, is_notice))


def marks_after(
    view: View, head: OutputHead, after: int, count: int
) -> Iterator[tuple[int, str, bool]]:
    """Yields (number, label, is_notice) for up to `count` marks with numbers above `after`."""
    # All marks up to `mark_low` have been deleted.
    start = _mark_key(head, max(after, head.mark_low))
    for key, record in view.scan(head.prefix + MARK, start, min(count, head.mark_count)):
        step, is_notice = unpack(record)
        number = keys.from_u64(key[-8:])  # The key ends in the mark's 8-byte number.
        yield number, step, is_notice


def forget_oldest(view: View, head: OutputHead, count: int) -> None:
    """Deletes the oldest `count` marks, and their name records."""
    for number, step, _ in marks_after(view, head, after=0, count=count):
        view.delete(_mark_key(head, number))
        view.delete(_name_key(head, step))
        head.mark_low = number
        head.mark_count -= 1
        head.mark_size -= size_of(step)


def size_of(step: str) -> int:
    """Returns the number of bytes that a step's records count against the size limits."""
    # Both records contain the label.
    return _RECORDS_SIZE + 2 * len(step.encode())


def _name_key(head: OutputHead, step: str) -> bytes:
    return head.prefix + NAME + step.encode()


def _mark_key(head: OutputHead, number: int) -> bytes:
    return head.prefix + MARK + keys.u64(number)
