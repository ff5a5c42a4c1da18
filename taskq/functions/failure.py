"""The error text that is kept with a failed task.

    shop.OutOfStock: no tea left            the type and the message, also of several lines
    until Monday

    Cause: KeyError: 'tea'                  each exception that led to it, with its place
      File "/srv/shop.py", line 9, in take
        return stock[item]

    Traceback (most recent call last):      last of all the place
      File "/srv/shop.py", line 12, in order
        raise OutOfStock(item) from error
    shop.OutOfStock: no tea left until Monday (shop.py, line 12, in order)

The last line says it all once more: the cluster keeps it as the reason of a dead letter.
"""

from __future__ import annotations

import re
import traceback
from pathlib import Path
from types import TracebackType

from taskq.errors import TaskFailed
from taskq.limits import ERROR_SIZE_MAX
from taskq.text.error_text import stack_summary
from taskq.text.step_text import is_origin

# Frames of these folders say nothing about the user's function.
_OURS = tuple(
    str(Path(__file__).parents[1] / name) for name in ("app", "functions", "worker", "workflows")
)
# A library, too, if taskq runs from a clone.
_CLIENT = str(Path(__file__).parents[1] / "client")
_STANDARD_LIBRARY = str(Path(traceback.__file__).parent)
_IMPORTERS = (
    *_OURS,
    str(Path(__file__).parents[1] / "contrib"),
    str(Path(_STANDARD_LIBRARY, "importlib")),
    "<frozen ",
)
_INSTALLED = re.compile(r".*(?:site|dist)-packages.[^/\\]+")
_own_packages: set[str] = set()
_TRACEBACK = "Traceback (most recent call last):"
_MARK = b"\n[...]\n"
# One line of source may be a whole minified file.
_LINE_LENGTH_MAX = 1_000
# Exceptions that led to the one that is described, and members of a group, at most.
_RELATED_MAX = 10
# A message of one line, for the log. Characters.
_HEADLINE_LENGTH_MAX = 250


def describe(error: BaseException) -> str:
    """The text of an exception, at most ERROR_SIZE_MAX bytes. If it is longer, the middle goes."""
    headline = _headline(error)
    parts = [headline, *_related(error)]
    summary = _summary(headline, error)
    if frames := _frames(error.__traceback__):
        summary = f"{summary} ({_place(error.__traceback__)})"
        parts.append(f"{_TRACEBACK}\n{frames}\n{summary}")
    elif headline != summary or len(parts) > 1:
        parts.append(summary)
    return cut_middle("\n\n".join(parts))


def describe_import(error: BaseException) -> str:
    """Why a module could not be imported, as Python prints it, from the program's first frame on.
    It ends with the line at fault, also for a SyntaxError, whose place is in no frame."""
    shown = traceback.TracebackException.from_exception(error)
    frames = [one for one in shown.stack if not one.filename.startswith(_IMPORTERS)]
    own = [at for at, one in enumerate(frames) if not _is_library(one.filename)]
    shown.stack[:] = frames[own[0] :] if own else [] if isinstance(error, SyntaxError) else frames
    return cut_middle("".join(shown.format()).rstrip())


def _summary(headline: str, error: BaseException) -> str:
    """The first line, and the notes that name a step or child: a long message would hide them."""
    line = _one_line(headline.strip())
    places = [note for note in _notes(error) if is_origin(note) and note not in line]
    return " ".join([line, *map(first_line, places)])


def cut_middle(text: str) -> str:
    """The text with at most ERROR_SIZE_MAX bytes: its beginning and its end."""
    data = text.encode("utf-8", "replace")
    if len(data) <= ERROR_SIZE_MAX:
        return data.decode()
    half = (ERROR_SIZE_MAX - len(_MARK)) // 2
    return (data[:half] + _MARK + data[-half:]).decode("utf-8", "ignore")


def first_line(error: str) -> str:
    """What an error text says, in one line. Workers of version 0.1 sent plain tracebacks, which
    end with it."""
    text = error.strip()
    if text.startswith(_TRACEBACK.partition(" ")[0]):
        return text.rpartition("\n")[2]
    return stack_summary(text) or _one_line(text)


def _one_line(text: str) -> str:
    message = text.partition("\n\n")[0].partition(_TRACEBACK)[0]
    line = " ".join(message.split())
    return line if len(line) <= _HEADLINE_LENGTH_MAX else line[: _HEADLINE_LENGTH_MAX - 3] + "..."


def _headline(error: BaseException) -> str:
    """Type, message and notes."""
    kind = type(error)
    name = kind.__qualname__
    if kind.__module__ not in ("builtins", "__main__"):
        name = f"{kind.__module__}.{name}"
    try:
        message = str(error)
    except Exception as broken:  # noqa: BLE001 - the user's __str__; the outcome must not be lost
        return f"{name} (its text cannot be shown: {type(broken).__name__})"
    if kind is TaskFailed:  # it may have passed through many parents
        message = message.removeprefix(f"{name}: ")
    return "\n".join([f"{name}: {message}" if message else name, *_notes(error)]).rstrip()


def _notes(error: BaseException) -> list[str]:
    notes = getattr(error, "__notes__", None)
    return [one for one in notes if isinstance(one, str)] if isinstance(notes, list | tuple) else []


def _related(error: BaseException) -> list[str]:
    """The members of a group, then the exceptions that led to this one."""
    found = _members(error)
    seen = {id(error)}
    cause = _cause(error)
    while cause is not None and id(cause) not in seen and len(seen) <= _RELATED_MAX:
        seen.add(id(cause))
        label = "Cause" if error.__cause__ is cause else "While handling"
        found.append(f"{label}: {_with_place(cause)}")
        error, cause = cause, _cause(cause)
    return found


def _cause(error: BaseException) -> BaseException | None:
    if error.__cause__ is not None:
        return error.__cause__
    return None if error.__suppress_context__ else error.__context__


def _members(error: BaseException, depth: int = 1) -> list[str]:
    if not isinstance(error, BaseExceptionGroup) or depth > _RELATED_MAX:
        return []
    found = []
    for number, member in enumerate(error.exceptions[:_RELATED_MAX], 1):
        found.append(f"{number} of {len(error.exceptions)}: {_with_place(member)}")
        found += _members(member, depth + 1)
    return found


def _with_place(error: BaseException) -> str:
    frames = _frames(error.__traceback__)
    return f"{_headline(error)}\n{frames}" if frames else _headline(error)


def _frames(trace: TracebackType | None) -> str:
    """The frames of a traceback, without those of the worker, which called or stopped the run."""
    try:
        # Anew, without columns: the last line is the code then, not a row of carets.
        kept = [
            traceback.FrameSummary(frame.filename, frame.lineno, frame.name, line=frame.line)
            for frame in _user_frames(trace)
        ]
        lines = traceback.StackSummary.from_list(kept).format()
    except Exception as broken:  # noqa: BLE001 - a source file or a loader of the user's may be odd
        return f"  (the place cannot be shown: {type(broken).__name__})"
    return "\n".join(line[:_LINE_LENGTH_MAX] for line in "".join(lines).rstrip("\n").split("\n"))


def _user_frames(trace: TracebackType | None) -> list[traceback.FrameSummary]:
    found = traceback.extract_tb(trace)
    return [frame for frame in found if not frame.filename.startswith(_OURS)]


def note_own_code(function: object) -> None:
    """The package of a task's function is no library, even if it is installed like one."""
    file = getattr(getattr(function, "__code__", None), "co_filename", "")
    if (found := _INSTALLED.match(file)) and not file.startswith(str(Path(__file__).parents[1])):
        _own_packages.add(found[0])


def _is_library(file: str) -> bool:
    if (found := _INSTALLED.match(file)) and found[0] in _own_packages:
        return False
    installed = "site-packages" in file or "dist-packages" in file
    return installed or file.startswith((_STANDARD_LIBRARY, _CLIENT, "<"))


def _place(trace: TracebackType | None) -> str:
    """The last frame of the program's own code, in one line: a place in a library says little."""
    frames = _user_frames(trace)
    frame = ([one for one in frames if not _is_library(one.filename)] or frames)[-1]
    return f"{Path(frame.filename).name}, line {frame.lineno}, in {frame.name}"
