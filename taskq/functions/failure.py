"""Formats an exception as the error text that is stored with a failed task.

The text starts with a headline, which is the exception's type and message. Any chained exceptions
come next, followed by the traceback. In this example, the message has two lines:

    shop.OutOfStock: no tea left
    until Monday

    Cause: KeyError: 'tea'
      File "/srv/shop.py", line 9, in take
        return stock[item]

    Traceback (most recent call last):
      File "/srv/shop.py", line 12, in order
        raise OutOfStock(item) from error
    shop.OutOfStock: no tea left until Monday (shop.py, line 12, in order)

The last line is a summary. If the task fails permanently, the cluster keeps it as the reason.

A run that hangs has raised no exception. Its text has the same form, and is made from its stacks.
"""

import os
import re
import traceback
from collections.abc import Sequence
from itertools import dropwhile
from pathlib import Path
from types import TracebackType

from taskq.errors import TaskFailed
from taskq.limits import ERROR_SIZE_MAX
from taskq.text.error_text import (
    CAUSE_LABEL,
    last_line,
    leading_type,
    member_label,
    raised_type,
    stack_summary,
    with_location,
)
from taskq.text.step_text import is_origin

# Where a thread or a coroutine is: a file, a line number and a function for each frame, the
# outermost first.
type Stack = Sequence[tuple[str, int, str]]

_PACKAGE = Path(__file__).parents[1]
# Frames in these folders belong to the code that runs tasks. Tracebacks omit them.
_INTERNAL_FOLDERS = tuple(
    str(_PACKAGE / name) for name in ("app", "functions", "worker", "workflows")
)
# A stack's frames before the first one in this folder have started the worker or the thread.
_EXECUTORS_FOLDER = str(_PACKAGE / "worker" / "executors")
# Only the stacks of tasks pass through these folders.
_CALLER_FOLDERS = (str(_PACKAGE / "functions"), str(_PACKAGE / "workflows"))
# To locate an error, frames of the user's code are preferred to those of libraries. taskq's client
# counts as a library, even if it is not installed in site-packages.
_CLIENT = str(_PACKAGE / "client")
_STANDARD_LIBRARY = str(Path(traceback.__file__).parent)
# The tracebacks of import errors omit frames whose paths start with these prefixes.
_IMPORTERS = (
    *_INTERNAL_FOLDERS,
    str(_PACKAGE / "contrib"),
    str(Path(_STANDARD_LIBRARY, "importlib")),
    "<frozen ",
)
# Matches the top-level folder of an installed package at the start of a path.
_INSTALLED = re.compile(r".*(?:site|dist)-packages.[^/\\]+")
# The folders of installed packages that define tasks. They count as the user's code.
_own_packages: set[str] = set()
_TRACEBACK = "Traceback (most recent call last):"
_OTHER_STACK = "Also running (most recent call last):"
_OMISSION_MARK = b"\n[...]\n"
# Source lines are truncated to this length, because one line may be a whole minified file.
_LINE_LENGTH_MAX = 1_000
# The maximum number of chained exceptions to show, and of members of an exception group.
_RELATED_MAX = 10
# The maximum length of a one-line message, in characters.
_HEADLINE_LENGTH_MAX = 250
# The same for the message of a permanent failure in the log. taskq's own messages are shorter.
_MESSAGE_LENGTH_MAX = 2_000


def describe(error: BaseException) -> str:
    """Returns the error text for an exception, shortened to at most ERROR_SIZE_MAX bytes."""
    headline = _headline(error)
    parts = [headline, *_related(error)]
    summary = _summary(headline, error)
    if frames := _shown_frames(error.__traceback__):
        parts.append(_traceback(frames, summary))
    elif headline != summary or len(parts) > 1:
        # End with the summary. Only a lone headline that equals the summary needs no repetition.
        parts.append(summary)
    return cut_middle("\n\n".join(parts))


def describe_stacks(headline: str, stacks: Sequence[Stack]) -> str:
    """Returns the error text for a run that hangs. `headline` is one line.

    The first stack with the user's code becomes the traceback. Stacks without such code are left
    out, unless the task's function is itself a library's.
    """
    shown = _with_own_code(stacks)
    if not shown:
        shown = [frames for stack in stacks if calls_a_task(stack) and (frames := _inner(stack))]
    if not shown:
        return headline
    first, *others = shown
    return cut_middle("\n\n".join([headline, *_others(others), _traceback(first, headline)]))


def with_other_stacks(error: str, stacks: Sequence[Stack]) -> str:
    """Adds stacks to an error text that has a traceback, directly before that traceback."""
    before, title, after = error.rpartition(_TRACEBACK)
    others = _others(_with_own_code(stacks))
    if not (title and others):
        return error
    return cut_middle(before + "\n\n".join([*others, title + after]))


def stacks_in(error: str) -> str:
    """Returns only the traceback of an error text, and the stacks that were added to it."""
    paragraphs = error.split("\n\n")
    return "\n\n".join(text for text in paragraphs if text.startswith((_TRACEBACK, _OTHER_STACK)))


def with_headline(error: str, headline: str) -> str:
    """Returns an error text that has the stacks of `error`, and `headline` as its summary."""
    stacks = stacks_in(error)
    return cut_middle(f"{headline}\n\n{stacks}\n\n{headline}") if stacks else headline


def calls_a_task(stack: Stack) -> bool:
    """Returns whether a stack is inside the function of a task or a step."""
    return any(file.startswith(_CALLER_FOLDERS) for file, _, _ in stack)


def _inner(stack: Stack) -> list[traceback.FrameSummary]:
    """Returns the frames of a stack that a traceback would show."""
    inner = list(dropwhile(lambda frame: not frame[0].startswith(_EXECUTORS_FOLDER), stack))
    return [
        traceback.FrameSummary(file, line_number, function, lookup_line=False)
        for file, line_number, function in inner or stack
        if not file.startswith(_INTERNAL_FOLDERS)
    ]


def _with_own_code(stacks: Sequence[Stack]) -> list[list[traceback.FrameSummary]]:
    """Returns the different stacks that have the user's code, each from its first such frame."""

    def is_foreign(frame: traceback.FrameSummary) -> bool:
        return _is_library(frame.filename) or frame.filename.startswith(f"{_PACKAGE}{os.sep}")

    kept: list[list[traceback.FrameSummary]] = []
    for stack in stacks:
        frames = list(dropwhile(is_foreign, _inner(stack)))
        # A coroutine that is running shows only its first frames, and its thread shows them again.
        if frames and not any(other[: len(frames)] == frames for other in kept):
            kept.append(frames)
    return kept


def _others(stacks: list[list[traceback.FrameSummary]]) -> list[str]:
    return [f"{_OTHER_STACK}\n{_formatted(frames)}" for frames in stacks[:_RELATED_MAX]]


def _traceback(frames: list[traceback.FrameSummary], summary: str) -> str:
    """Formats the last paragraph of an error text."""
    frame = _blamed_frame(frames)
    summary = with_location(summary, Path(frame.filename).name, frame.lineno, frame.name)
    return f"{_TRACEBACK}\n{_formatted(frames)}\n{summary}"


def describe_import(error: BaseException) -> str:
    """Formats an import error like Python does, starting at the first frame of the user's code."""
    report = traceback.TracebackException.from_exception(error)
    frames = [frame for frame in report.stack if not frame.filename.startswith(_IMPORTERS)]
    user_indexes = [index for index, frame in enumerate(frames) if not _is_library(frame.filename)]
    if user_indexes:
        frames = frames[user_indexes[0] :]
    elif isinstance(error, SyntaxError):
        frames = []  # A SyntaxError shows the faulty line itself, without a frame.
    report.stack[:] = frames
    return cut_middle("".join(report.format()).rstrip())


def _summary(headline: str, error: BaseException) -> str:
    """Returns the headline as one line.

    taskq adds exception notes that name the failed workflow step or child task. Those notes are
    kept even if the message is truncated.
    """
    line = _one_line(headline.strip())
    origins = [note for note in _notes(error) if is_origin(note) and note not in line]
    return " ".join([line, *map(first_line, origins)])


def cut_middle(text: str) -> str:
    """Shortens a text to at most ERROR_SIZE_MAX bytes by removing its middle."""
    data = text.encode("utf-8", "replace")
    if len(data) <= ERROR_SIZE_MAX:
        return data.decode()
    half = (ERROR_SIZE_MAX - len(_OMISSION_MARK)) // 2
    return (data[:half] + _OMISSION_MARK + data[-half:]).decode("utf-8", "ignore")


def first_line(error: str, length_max: int = _HEADLINE_LENGTH_MAX) -> str:
    """Returns a one-line summary of a stored error text."""
    text = error.strip()
    if text.startswith("Traceback"):
        # Workers of version 0.1 stored ordinary tracebacks, which end with the message.
        return text.rpartition("\n")[2]
    # `stack_summary` handles the stack traces of Node.js and the JVM, and otherwise returns "".
    return stack_summary(text) or _one_line(text, length_max)


def whole_first_line(error: str) -> str:
    """Does the same as `first_line`, but keeps enough of a long message for any advice in it."""
    return first_line(error, _MESSAGE_LENGTH_MAX)


def whole_summary(error: str) -> str:
    """Returns the last line of a text from `describe`, with its message at full length."""
    summary = error.rpartition("\n")[2]
    return summary.replace(_one_line(error), _first_paragraph(error), 1)


def _one_line(text: str, length_max: int = _HEADLINE_LENGTH_MAX) -> str:
    """Returns the first paragraph of an error text as a single line of limited length."""
    line = _first_paragraph(text)
    return line if len(line) <= length_max else line[: length_max - 3] + "..."


def _first_paragraph(text: str) -> str:
    """Returns the first paragraph of an error text as a single line."""
    message = text.partition("\n\n")[0].partition(_TRACEBACK)[0]
    return " ".join(message.split())


def _headline(error: BaseException) -> str:
    """Formats an exception's type, message and notes."""
    kind = type(error)
    name = kind.__qualname__
    if kind.__module__ not in ("builtins", "__main__"):
        name = f"{kind.__module__}.{name}"
    try:
        message = str(error)
    except Exception as broken:  # noqa: BLE001 - a faulty __str__ must not hide the task's failure
        return f"{name} (its text cannot be shown: {type(broken).__name__})"
    if kind is TaskFailed:
        # When a failure passes through nested workflows, the message already begins with this class
        # name. Remove the name, so that it appears only once.
        message = message.removeprefix(f"{name}: ")
        if leading_type(message) != raised_type(message):
            # The start of a child's long error has been cut off. Begin with the child's summary.
            message = f"{last_line(message)}\n\n{message}"
    title = f"{name}: {message}" if message else name
    return "\n".join([title, *_notes(error)]).rstrip()


def _notes(error: BaseException) -> list[str]:
    notes = getattr(error, "__notes__", None)
    if not isinstance(notes, list | tuple):
        return []
    return [note for note in notes if isinstance(note, str)]


def _related(error: BaseException) -> list[str]:
    """Returns a paragraph for each member of an exception group, and for each chained exception."""
    paragraphs = _members(error)
    seen = {id(error)}
    cause = _cause(error)
    while cause is not None:
        is_circular = id(cause) in seen
        if is_circular or len(seen) > _RELATED_MAX:
            break
        seen.add(id(cause))
        label = CAUSE_LABEL if error.__cause__ is cause else "While handling"
        paragraphs.append(f"{label}: {_with_frames(cause)}")
        error = cause
        cause = _cause(error)
    return paragraphs


def _cause(error: BaseException) -> BaseException | None:
    if error.__cause__ is not None:
        return error.__cause__
    return None if error.__suppress_context__ else error.__context__


def _members(error: BaseException, depth: int = 1) -> list[str]:
    """Returns a paragraph for each member of an exception group, including nested groups."""
    if not isinstance(error, BaseExceptionGroup) or depth > _RELATED_MAX:
        return []
    paragraphs = []
    for number, member in enumerate(error.exceptions[:_RELATED_MAX], 1):
        label = member_label(number, len(error.exceptions))
        paragraphs.append(f"{label}: {_with_frames(member)}")
        paragraphs += _members(member, depth + 1)
    return paragraphs


def _with_frames(error: BaseException) -> str:
    frames = _shown_frames(error.__traceback__)
    return f"{_headline(error)}\n{_formatted(frames)}" if frames else _headline(error)


def _formatted(frames: list[traceback.FrameSummary]) -> str:
    try:
        # Rebuild the frames without column numbers, so that Python prints no lines of carets.
        kept = [
            traceback.FrameSummary(frame.filename, frame.lineno, frame.name, line=frame.line)
            for frame in frames
        ]
        formatted = traceback.StackSummary.from_list(kept).format()
    except Exception as broken:  # noqa: BLE001 - reading the user's source can fail in any way
        return f"  (the place cannot be shown: {type(broken).__name__})"
    lines = "".join(formatted).rstrip("\n").split("\n")
    return "\n".join(line[:_LINE_LENGTH_MAX] for line in lines)


def _shown_frames(trace: TracebackType | None) -> list[traceback.FrameSummary]:
    """Returns the frames of a traceback, omitting taskq's internal ones. It reads no source."""
    frames = traceback.StackSummary.extract(traceback.walk_tb(trace), lookup_lines=False)
    return [frame for frame in frames if not frame.filename.startswith(_INTERNAL_FOLDERS)]


def note_own_code(function: object) -> None:
    """Marks the package of a task's function as the user's code, even if it is in site-packages."""
    file = getattr(getattr(function, "__code__", None), "co_filename", "")
    package = _INSTALLED.match(file)
    if package and not file.startswith(str(_PACKAGE)):
        _own_packages.add(package[0])


def _is_library(file: str) -> bool:
    package = _INSTALLED.match(file)
    if package and package[0] in _own_packages:
        return False
    installed = "site-packages" in file or "dist-packages" in file
    # Code without a source file has a name such as "<frozen importlib._bootstrap>".
    return installed or file.startswith((_STANDARD_LIBRARY, _CLIENT, "<"))


def _blamed_frame(frames: list[traceback.FrameSummary]) -> traceback.FrameSummary:
    """Returns where an error occurred, preferring the last frame in the user's own code."""
    own_frames = [frame for frame in frames if not _is_library(frame.filename)]
    return own_frames[-1] if own_frames else frames[-1]
