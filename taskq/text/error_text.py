"""Reads an error text: what it says in one line, and where it was raised.

    a worker of taskq    ends with `KeyError: 'tea' (shop.py, line 12, in order)`
    plain Python         `File "/srv/shop.py", line 12, in order`, the innermost last
    Node.js, the JVM     the message, then `at order (/srv/shop.js:12:3)`, the innermost first

The place is the innermost frame outside of libraries. It has neither folder nor line, so that a
deploy does not change it. The machine stores `summary`, so a change of that needs a feature level.
"""

from __future__ import annotations

import re
from itertools import islice
from typing import NamedTuple

# Of an error text, what the head of a task keeps; the whole stands with the attempt.
REASON_SIZE_MAX = 500
# How long a message may be in a group.
MESSAGE_SIZE_MAX = 200
# These leave room for the place in a reason.
_HEADLINE_LENGTH_MAX, _NAME_LENGTH_MAX = 250, 110
_FRAME_COUNT_MAX = 50

# `ValueError: no such file`, `zlib.error: ...`, `UNKNOWN_TASK: ...`; `KeyboardInterrupt` alone, but
# not any other single word.
_TYPE = re.compile(r"([A-Za-z_][\w.]*): |((?:\w+\.)*[A-Z]\w+)$")
# If a line is known to be that of an exception, also `f.<locals>.Full` and `Error [ERR_CLOSED]`.
_RAISED_TYPE = re.compile(r"[\w.$<>]+(?=:|$| [(\[])")
# What differs from one failure to the next: UUIDs, addresses of memory, long hex numbers, numbers
# with all that joins them (dates, versions, addresses of the network).
_VARYING = re.compile(
    r"\b[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}\b"
    r"|\b0x[0-9a-f]+"
    r"|\b(?=[a-f]*[0-9])[0-9a-f]{8,}\b"
    r"|[0-9]+(?:[.,:/-][0-9]+)*",
    re.IGNORECASE,
)
_PLACE = re.compile(r" \(((?:[^()]|\([^()]*\))+), line [0-9]+, in ([^()]+)\)$")
# A workflow raises this one type for all its steps. The step's own error follows `STEP_RAISED`.
_STEP_FAILED = re.compile(r"taskq\.StepFailed: step .+? failed with ([\w.<>]+)")
STEP_RAISED = "\nThe step raised "
_CHILD_FAILED = re.compile(r"taskq\.errors\.TaskFailed: ([\w.<>]{1,100})(?=:| \()")
# An exception that only wraps others, and the first of its members or causes that does not.
_WRAPPER = re.compile(r"(?:(?:Base)?ExceptionGroup|taskq\.[\w.]{0,40}Retry)\b")
_MEMBER = re.compile(
    rf"\n\n(?:1 of [0-9]+|Cause): (?!{_WRAPPER.pattern})([\w.<>]{{1,100}})(.*?)\n\n", re.DOTALL
)
_TRACEBACK = "Traceback (most recent call last):"
_PYTHON_FRAME = re.compile(r'\n  File "([^"\n]+)", line [0-9]+, in ([^\r\n]+)(?:\r?\n   .*)*')
_STACK_LINE = re.compile(r"\n[ \t]++at ([^\r\n]{1,1000})")
_POSITION = re.compile(r":([0-9]{1,9})(?::[0-9]+)?\)?(?: \{)?$")
_LIBRARY = re.compile(r"node_modules|(?:site|dist)-packages|/lib/python3|^(?:node:|internal/|<)")


class ErrorCause(NamedTuple):
    """An error, as failures are grouped. `line` is its summary. `message` is that line without the
    type and without what varies. `place` is `shop.py, in order`, or empty if it is unknown."""

    error: str
    message: str
    place: str
    line: str

    @property
    def group(self) -> tuple[str, str]:
        """The `error` and `message` that select all failures of its group."""
        return self.error, any_message(self.place) or self.message

    @property
    def example(self) -> str:
        """What people are shown. The line of a wrapper may not name its cause."""
        is_wrapper = _WRAPPER.match(self.line) and " at " in self.place
        return f"{self.line}, from {self.place}" if is_wrapper else self.line

    def matches(self, error: str | None, message: str | None) -> bool:
        """Whether it meets these conditions of a filter."""
        known = self.group, (self.error, self.message), split_error(self.line)
        return any(error in (None, kind) and message in (None, text) for kind, text in known)


def any_message(place: str) -> str:
    """The `message` that stands for all that are raised at a place; empty without a place."""
    return place and f"* ({place})"


def cause_of(error: str, reason: str = "") -> ErrorCause:
    """The cause of a failed task. `error` is the text of its last attempt. The `reason` of a dead
    task counts instead if it says something else."""
    line = summary(error)
    if reason and reason != last_line(error):
        error, line = error if reason.startswith(line) else "", reason
    kind, message = split_error(line)
    place, raised = place_in(line) or place_in(error), line
    if not place and (frames := list(_PYTHON_FRAME.finditer(error.rpartition(_TRACEBACK)[2]))):
        place = _place_among(frames)
        raised = frames[-1].string[frames[-1].end() :].strip()[:REASON_SIZE_MAX]
    if place and (found := _RAISED_TYPE.match(raised)):
        kind = found[0]
    return ErrorCause(kind, message, _wrapped(error, line, place) or place, line)


def _wrapped(error: str, line: str, place: str) -> str:
    """The type and place of an error that another one only passes on; empty for other errors."""
    if found := _STEP_FAILED.match(line):
        lines = error.partition(STEP_RAISED)[2].splitlines()
        place = next(filter(None, map(place_in, lines)), "")
    elif found := _MEMBER.search(error) if _WRAPPER.match(line) else None:
        frames = list(_PYTHON_FRAME.finditer(found[2]))
        place = _place_among(frames) if frames else place
    else:
        found = _CHILD_FAILED.match(line)
    return f"{found[1]} at {place}" if found and place else ""


def _place_among(frames: list[re.Match[str]]) -> str:
    own = next((one for one in reversed(frames) if not _LIBRARY.search(one[1])), frames[-1])
    return f"{_file_name(own[1])}, in {own[2][:_NAME_LENGTH_MAX]}"


def tells_cause(reason: str) -> bool:
    """Whether `cause_of` needs nothing but this reason."""
    return bool(place_in(reason)) and not (_STEP_FAILED.match(reason) or _WRAPPER.match(reason))


def place_in(text: str) -> str:
    """The place with which a summary ends; empty if there is none."""
    found = _PLACE.search(text.rstrip()[-REASON_SIZE_MAX:])
    return "" if found is None else f"{found[1]}, in {found[2]}"


def split_error(line: str) -> tuple[str, str]:
    """The type of the exception in a summary, empty if there is none, and the message without what
    varies."""
    found = _TYPE.match(line)
    kind, message = ("", line) if found is None else (found[1] or found[2], line[found.end() :])
    return kind, _VARYING.sub("#", message)[:MESSAGE_SIZE_MAX]


def summary(error: str) -> str:
    """An error text in one line."""
    return stack_summary(error) or last_line(error)


def last_line(error: str) -> str:
    """The last line of an error text that says something."""
    lines = [line.strip() for line in error.splitlines() if line.strip()]
    return lines[-1][:REASON_SIZE_MAX] if lines else ""


def stack_summary(error: str) -> str:
    """The message and place of a stack whose frames follow its message; empty for other texts."""
    lines = list(islice(_STACK_LINE.finditer(error), _FRAME_COUNT_MAX))
    frames = list(filter(None, [_frame(line[1]) for line in lines]))
    # The message of a Python exception may quote a stack.
    if not frames or error.startswith(_TRACEBACK) or place_in(error):
        return ""
    file, number, function = next((one for one in frames if not _LIBRARY.search(one[0])), frames[0])
    headline = " ".join(error[: lines[0].start()].split())[:_HEADLINE_LENGTH_MAX]
    return f"{headline} ({_file_name(file)}, line {number}, in {function[-_NAME_LENGTH_MAX:]})"


def _frame(text: str) -> tuple[str, str, str] | None:
    """File, line and function in `async f (file:1:2)`, `file:1:2` or `a.B.f(B.java:1)`."""
    position = _POSITION.search(text)
    if position is None:
        return None
    file, function = text[: position.start()].removeprefix("async "), "<anonymous>"
    if ")" in position[0]:
        function, _, file = file.partition("(")
    # Without this, "at 12:30" in a message would be a frame.
    is_file = any(sign in file for sign in "./\\<[") or file.startswith("node:")
    return (file, position[1], function.strip()) if is_file else None


def _file_name(path: str) -> str:
    return re.split(r"[/\\]", path.partition("?")[0])[-1][-_NAME_LENGTH_MAX:]
