"""A list of tasks: a table where there is room for their arguments, else two lines for each."""

from __future__ import annotations

from collections.abc import Sequence

from taskq.cli.terminal.output import PIPE_WIDTH, console, show, state_name, state_text
from taskq.cli.terminal.quantity import age_text, moment_text
from taskq.client.features.search import FoundTask
from taskq.client.views import TaskStatus
from taskq.functions.failure import first_line
from taskq.text.visible import visible_line

# On a narrower terminal, tags, arguments and errors stand below the row of their task.
_WIDE_MIN = 150
_ID_SIZE = 36
# Width of the columns that are always there, but for queue and name; and of those that a pipe
# has as well.
_FIRM_SIZE = 75
_SPARE_SIZE = 31

Row = TaskStatus | FoundTask


def show_tasks(title: str, tasks: Sequence[Row]) -> None:
    """Shows each task with its whole id and name."""
    width = console().width
    details = [_details(task) for task in tasks]
    filled = [name for name in details[0] if any(one[name] for one in details)]
    if filled and width < _WIDE_MIN:
        _show_lines(title, tasks, details, width)
    else:
        _show_table(title, tasks, [{name: one[name] for name in filled} for one in details], width)


def _details(task: Row) -> dict[str, str]:
    return {
        "tags": ", ".join(task.tags),
        "arguments": "(hidden)" if task.payload_hidden else task.args or "",
        "reason": first_line(task.reason),
    }


def _cut(text: str, size: int) -> str:
    from rich.text import Text

    cell = Text(visible_line(text))
    cell.truncate(size, overflow="ellipsis")
    return cell.plain


def _show_table(
    title: str, tasks: Sequence[Row], details: Sequence[dict[str, str]], width: int
) -> None:
    from rich.cells import cell_len

    from taskq.cli.terminal.table import FOLD_SIZE_MIN, table

    # The details share what the other columns leave, so that each task has one line.
    room = width - _FIRM_SIZE - max(len(task.queue) for task in tasks)
    room -= max(cell_len(task.name) for task in tasks) + (width >= PIPE_WIDTH) * _SPARE_SIZE
    needs = {name: max(cell_len(one[name]) for one in details) for name in details[0]}
    sizes: dict[str, int] = {}
    for name in sorted(needs, key=needs.__getitem__):
        share = room // (len(needs) - len(sizes)) - 2
        sizes[name] = min(needs[name], max(share, FOLD_SIZE_MIN))
        room -= sizes[name] + 2
    rows = [
        (
            task.id,
            state_text(state_name(task)),
            task.queue,
            task.name,
            task.priority,
            task.attempt,
            moment_text(task.submitted_at),
            age_text(task.submitted_at),
            *(_cut(text, sizes[name]) for name, text in more.items()),
        )
        for task, more in zip(tasks, details, strict=True)
    ]
    numbers = ("priority", "attempt", "submitted", "age")
    columns = ("id", "state", "queue", "name", *numbers, *needs)
    spare = ("submitted", "priority", "attempt", "age", "queue")
    keep = ("id", "state", "name", *needs)
    show(table(title, columns, rows, numbers=numbers, keep=keep, spare=spare))


def _show_lines(
    title: str, tasks: Sequence[Row], details: Sequence[dict[str, str]], width: int
) -> None:
    from rich.text import Text

    lines = [Text(title, style="bold")]
    for task, more in zip(tasks, details, strict=True):
        state = state_name(task)
        rest = f"{' ' * (9 - len(state))}  {task.queue}  {age_text(task.submitted_at)} ago"
        lines += [Text(), Text.assemble(f"{task.id}  ", state_text(state), (rest, "dim"))]
        name = visible_line(task.name)
        call = _cut(more["arguments"], max(width - len(name) - 4, _ID_SIZE))
        if not task.payload_hidden and name and task.args is not None:
            call = f"({call})"
        elif name and call:
            call = f" {call}"
        below = [(name + call, ""), (_cut(more["tags"], width - 2), "cyan")]
        below.append((_cut(more["reason"], width - 2), "red"))
        lines += [Text(f"  {text}", style=style) for text, style in below if text]
    show(Text("\n").join(lines))
