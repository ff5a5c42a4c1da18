"""Extracts a one-line summary and a source location from the error text of a failed task.

The summary and the location are used to group similar failures. Three formats are recognized:

- A taskq worker ends its text with a line like `KeyError: 'tea' (shop.py, line 12, in order)`.
- A Python traceback has frames like `File "/srv/shop.py", line 12, in order`, innermost last.
- Node.js and the JVM have frames like `at order (/srv/shop.js:12:3)`, innermost first.

This module also writes the phrases that it looks for in a taskq worker's text. Stored errors
contain these phrases, so their wording must not change.

Two terms are used throughout:

- An error's "place" is its innermost frame outside libraries, such as
  `shop.py, line 12, in order`. It omits the folder, which may differ between machines.
- A task's "reason" is the one-line text that is stored when the task fails permanently.

All nodes of a cluster must compute the same `summary`, even during an upgrade. A change to that
function therefore needs a new version of the cluster's rules (`taskq/levels.py`).
"""

import re
from itertools import islice
from typing import NamedTuple

# The maximum length of a reason. The full error text is stored with the task's attempt.
REASON_SIZE_MAX = 500
# The maximum length of the message of a group of failures.
MESSAGE_SIZE_MAX = 200
# The summary of a stack trace has a headline (the error's message), a file name and a function
# name. These two limits keep that summary within `REASON_SIZE_MAX`.
_HEADLINE_LENGTH_MAX = 250
_NAME_LENGTH_MAX = 110
_FRAME_COUNT_MAX = 50

# Matches the type in `ValueError: no such file`, `zlib.error: ...` or `UNKNOWN_TASK: ...`. A type
# without a message, such as `KeyboardInterrupt`, must start with a capital letter.
_TYPE = re.compile(r"([A-Za-z_][\w.]*): |((?:\w+\.)*[A-Z]\w+)$")
# A looser pattern, for a line that is known to describe an exception. It also finds the type in
# `f.<locals>.Full` and `Error [ERR_CLOSED]`.
_RAISED_TYPE = re.compile(r"[\w.$<>]+(?=:|$| [(\[])")
# Matches the details that vary between similar failures: UUIDs, memory addresses, long hex numbers,
# and decimal numbers (including dates, versions and IP addresses).
_VARYING = re.compile(
    r"\b[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}\b"
    r"|\b0x[0-9a-f]+"
    r"|\b(?=[a-f]*[0-9])[0-9a-f]{8,}\b"
    r"|[0-9]+(?:[.,:/-][0-9]+)*",
    re.IGNORECASE,
)
# Matches the ending that `with_location` adds, and captures the place.
_PLACE = re.compile(r" \(((?:[^()]|\([^()]*\))+, line [0-9]+, in [^()]+)\)$")
# The ending of a `message` filter that selects only errors without a place.
_NO_STACK = "(no stack)"
# Matches the line number in a place.
_LINE_NUMBER = re.compile(r", line [0-9]+(?=, in )")
# Every failed workflow step raises StepFailed, with a message from `step_failed_text`. The step's
# original error follows `STEP_RAISED`.
_STEP_FAILED = re.compile(r"taskq\.StepFailed: step .+? failed with ([\w.<>]+)")
STEP_RAISED = "\nThe step raised "
# Captures the type of a child task's error, in the error of the task that awaited the child.
_CHILD_FAILED = re.compile(r"taskq\.errors\.TaskFailed: ([\w.<>]{1,100})(?=:| \()")
# Matches the start of a TaskFailed's text, or of `parts_failed_text`. Another task's error follows.
_PASSED_ON = re.compile(
    r"taskq\.errors\.TaskFailed: |the part .+? (?:has|and [0-9,]+ more have) failed: "
)
# Captures the type at the start of an error text or a summary. Without a message, it must look like
# a class, so that a text such as `timeout` has no type.
_LEADING_TYPE = re.compile(
    r"(?![A-Z]+_[A-Z_]+: )"  # This is an error code, such as UNKNOWN_TASK.
    r"([^\W\d][\w.$<>]*(?=: )"  # `zlib.error: ...`
    r"|(?:[\w<>]+\.)+\w+(?= \()"  # `zlib.error (shop.py, ...`
    r"|(?:[\w<>]+\.)*_*[A-Z][\w$]*(?=\n|$| [(\[]))"  # `KeyError`, `Error [ERR_CLOSED]: ...`
)
# Matches what `with_location` adds, even if more text follows.
_LOCATION = re.compile(r", line [0-9]+, in [^()]+\)")
# Matches the exception types that only wrap other exceptions.
_WRAPPER = re.compile(r"(?:(?:Base)?ExceptionGroup|taskq\.[\w.]{0,40}Retry)\b")
# Precedes the wrapped error in `ErrorCause.example`.
_WRAPPED_SEPARATOR = ", from "
# The label of the exception that was named in `raise ... from`.
CAUSE_LABEL = "Cause"
# A wrapper's text lists the exceptions inside it, each after a `member_label` or `CAUSE_LABEL`.
# This captures the type and the traceback of the first one that is not itself a wrapper.
_MEMBER = re.compile(
    rf"\n\n(?:1 of [0-9]+|{CAUSE_LABEL}): (?!{_WRAPPER.pattern})([\w.<>]{{1,100}})(.*?)\n\n",
    re.DOTALL,
)
_TRACEBACK = "Traceback (most recent call last):"
# Captures the file, the line number and the function of a Python frame.
_PYTHON_FRAME = re.compile(r'\n  File "([^"\n]+)", line ([0-9]+), in ([^\r\n]+)(?:\r?\n   .*)*')
# Captures the text of a Node.js or JVM frame.
_STACK_LINE = re.compile(r"\n[ \t]++at ([^\r\n]{1,1000})")
# Captures the line number at the end of such a frame.
_POSITION = re.compile(r":([0-9]{1,9})(?::[0-9]+)?\)?(?: \{)?$")
# The reason of a child that has timed out together with its parent.
PARENT_TIMED_OUT = "total_timeout of its workflow ran out"
# Matches the start of that reason, and of those from `timed_out_text` and `interrupted_text`.
_ENDED_BY_CLUSTER = re.compile(
    r"total_timeout of (?:[0-9]+ ms|its workflow) ran out|not run again \(at_most_once\): "
)
_LIBRARY = re.compile(r"node_modules|(?:site|dist)-packages|/lib/python3|^(?:node:|internal/|<)")


def with_location(headline: str, file: str, line_number: int | str | None, function: str) -> str:
    """Returns an error's one-line message, followed by where the error was raised."""
    return f"{headline} ({file}, line {line_number}, in {function})"


def split_location(line: str) -> tuple[str, str]:
    """Reverses `with_location`. Returns the message and the location, which may be empty."""
    match = _PLACE.search(line)
    if match is None:
        return line, ""
    return line[: match.start()], match[1]


def step_failed_text(step: str, error_type: str) -> str:
    """Returns the start of the message of StepFailed."""
    return f"step {step!r} failed with {error_type}"


def split_step_failed(line: str) -> tuple[str, str]:
    """Splits the summary of a StepFailed into the step's own error and the step's quoted name.

    For any other line, returns the line and an empty string.
    """
    match = _STEP_FAILED.match(line)
    if match is None:
        return line, ""
    wrapper = line[: match.start(1)]
    quoted_name = wrapper.partition(" step ")[2].removesuffix(" failed with ")
    return line[match.start(1) :], quoted_name


def parts_failed_text(part: str, other_count: int, error: str) -> str:
    """Returns the message of a graph's TaskFailed. `error` is that of the first failed part."""
    subject = f"and {other_count:,} more have" if other_count else "has"
    return f"the part {part!r} {subject} failed: {error}"


def raised_type(error: str) -> str:
    """Returns the class name of the exception that an error text describes, or an empty string.

    TaskFailed and StepFailed only pass on another exception, so that exception's name is returned.
    """
    # Prefer a taskq worker's summary, because a parent workflow gets only the end of a long text.
    # But a summary with long names may have been truncated before the type.
    line = error.rstrip().rpartition("\n")[2]
    is_summary = _LOCATION.search(line) or _PASSED_ON.match(line)
    return (leading_type(line) if is_summary else "") or leading_type(error)


def leading_type(text: str) -> str:
    """Does the same as `raised_type`, but ignores the summary at the end of the text."""
    while passed_on := _PASSED_ON.match(text):
        text = text[passed_on.end() :]
    if text.startswith(_TRACEBACK):  # An ordinary traceback has the type after its frames.
        name = cause_of(text).error
    else:
        is_step = text.startswith("taskq.StepFailed: step ")
        match = (_STEP_FAILED if is_step else _LEADING_TYPE).match(text)
        name = match[1] if match else ""
    return name.rpartition(".")[2]


def without_task_failed(line: str) -> str:
    """Removes the type from the summary of a TaskFailed, which leaves the other task's error."""
    return line.removeprefix("taskq.errors.TaskFailed: ")


def split_wrapped(example: str) -> tuple[str, str]:
    """Splits `ErrorCause.example` into the summary and the wrapped error, which may be empty."""
    line, separator, wrapped = example.rpartition(_WRAPPED_SEPARATOR)
    if separator and _WRAPPER.match(line) and place_in(line):
        return line, wrapped
    return example, ""


def member_label(number: int, count: int) -> str:
    """Returns the label of one exception in an exception group. `number` starts at 1."""
    return f"{number} of {count}"


class ErrorCause(NamedTuple):
    """The properties of an error by which failures are grouped."""

    # The exception's type, or an empty string.
    error: str
    # The summary without the type, and with `#` in place of numbers and ids.
    message: str
    # Where the error was raised, or an empty string if that is unknown.
    place: str
    # The one-line summary.
    line: str

    @property
    def group(self) -> tuple[str, str]:
        """The values of the search filters `error` and `message` that select this error's group.

        Errors are grouped by type and place. If the place is unknown, the message is used instead.
        """
        return self.error, any_message(self.place) or self.message

    @property
    def example(self) -> str:
        """The text to display. For a wrapper exception, it also names the wrapped error."""
        # For a wrapper, `place` has the form "TYPE at PLACE" and describes the wrapped error.
        is_wrapper = _WRAPPER.match(self.line) and " at " in self.place
        return f"{self.line}{_WRAPPED_SEPARATOR}{self.place}" if is_wrapper else self.line

    def matches(self, error: str | None, message: str | None) -> bool:
        """Returns whether this error matches both filters. A filter of None matches anything."""
        # Each form is a pair of an error type and a message. It is enough that one pair matches.
        exact = self.error, exact_message(self.place, self.message)
        whole_function = self.error, _LINE_NUMBER.sub("", exact[1])
        forms = (exact, whole_function, (self.error, self.message), split_error(self.line))
        for own_error, own_message in forms:
            if error in (None, own_error) and message in (None, own_message):
                return True
        return False


class _StackFrame(NamedTuple):
    """A frame of a Node.js or JVM stack trace."""

    file: str
    line_number: str
    function: str


def any_message(place: str) -> str:
    """Returns the `message` filter for all errors at a place. It is empty if `place` is empty."""
    return f"* ({place})" if place else ""


def exact_message(place: str, message: str) -> str:
    """Returns the `message` filter that selects one group, even if others have the same message."""
    if place:
        return any_message(place)
    return message if message.endswith(_NO_STACK) else f"{message} {_NO_STACK}".lstrip()


def cause_of(error: str, reason: str = "") -> ErrorCause:
    """Returns the cause of a task's failure.

    `error` is the error text of the last attempt. If the task's `reason` describes a different
    failure, the reason is used instead.
    """
    line = summary(error)
    is_reason_different = reason and reason != last_line(error)
    if is_reason_different:
        if not reason.startswith(line):
            error = ""  # the last attempt's error is unrelated to the reason
        line = reason
    error_type, message = split_error(line)
    place = place_in(line) or place_in(error)
    exception_text = line
    if not place:
        # The text was not written by a taskq worker, so look for a plain Python traceback.
        last_traceback = error.rpartition(_TRACEBACK)[2]
        frames = list(_PYTHON_FRAME.finditer(last_traceback))
        if frames:
            place = _innermost_place(frames)
            after_frames = last_traceback[frames[-1].end() :]
            exception_text = after_frames.strip()[:REASON_SIZE_MAX]
    if place:
        # An error with a place is certainly an exception, so the looser pattern is safe.
        type_match = _RAISED_TYPE.match(exception_text)
        if type_match:
            error_type = type_match[0]
    return ErrorCause(error_type, message, _wrapped_place(error, line, place) or place, line)


def _wrapped_place(error: str, line: str, place: str) -> str:
    """Returns "TYPE at PLACE" for the inner error that `error` wraps, or an empty string.

    `line` and `place` are the summary and the place of the outer error.
    """
    # In `_STEP_FAILED`, `_MEMBER` and `_CHILD_FAILED`, group 1 is the type of the inner error.
    match = _STEP_FAILED.match(line)
    if match:
        step_error = error.partition(STEP_RAISED)[2]
        places = map(place_in, step_error.splitlines())
        place = next(filter(None, places), "")
    elif _WRAPPER.match(line):
        match = _MEMBER.search(error)
        if match:
            frames = list(_PYTHON_FRAME.finditer(match[2]))
            if frames:
                place = _innermost_place(frames)
    if not match:
        match = _CHILD_FAILED.match(line)
    if match and place:
        return f"{match[1]} at {place}"
    return ""


def _innermost_place(frames: list[re.Match[str]]) -> str:
    """Returns the place of the innermost Python frame, preferring frames outside libraries."""
    app_frames = (frame for frame in reversed(frames) if not _LIBRARY.search(frame[1]))
    path, line_number, function = next(app_frames, frames[-1]).groups()
    return f"{_file_name(path)}, line {line_number}, in {function[:_NAME_LENGTH_MAX]}"


def tells_cause(reason: str) -> bool:
    """Returns whether the reason is enough for `cause_of`, without the full error text."""
    if not place_in(reason):
        return False
    wraps_another_error = _STEP_FAILED.match(reason) or _WRAPPER.match(reason)
    return not wraps_another_error


def place_in(text: str) -> str:
    """Returns the place at the end of a summary, or an empty string if there is none."""
    match = _PLACE.search(text.rstrip()[-REASON_SIZE_MAX:])
    return match[1] if match else ""


def split_error(line: str) -> tuple[str, str]:
    """Splits a summary into the exception type, which may be empty, and the message.

    Numbers and ids in the message are replaced with `#`.
    """
    error_type, message = _split_type(line)
    return error_type, message_pattern(message)


def _split_type(line: str) -> tuple[str, str]:
    match = _TYPE.match(line)
    if match is None:
        return "", line
    return match[1] or match[2], line[match.end() :]


def message_pattern(message: str) -> str:
    """Returns the start of a message, with `#` in place of its numbers and ids."""
    return _VARYING.sub("#", message)[:MESSAGE_SIZE_MAX]


def bare_message(line: str) -> str:
    """Returns the message in a summary as it was written, without the type and the place."""
    return _split_type(split_location(line)[0])[1]


def summary(error: str) -> str:
    """Returns a one-line summary of an error text."""
    return stack_summary(error) or last_line(error)


def interrupted_text(how: str) -> str:
    """Returns why a task with `at_most_once` is dead. `how` says what has ended its run."""
    return f"not run again (at_most_once): {how}, and its work may or may not be done"


# The reason of a task with `at_most_once` that a restore or a recovery has ended.
ENDED_BY_RESTORE = interrupted_text("the cluster has continued from older data")


def timed_out_text(total_timeout_ms: int) -> str:
    """Returns the start of the reason of a task that has exceeded its total timeout."""
    return f"total_timeout of {total_timeout_ms} ms ran out"


def decisive_error(reason: str, attempt_error: str) -> str:
    """Returns the error that a task reports, given its reason and its last attempt's error.

    A total timeout or a restore ends a task between two attempts, or stops an attempt. That
    attempt's error is then not the cause of death.
    """
    if _ENDED_BY_CLUSTER.match(reason):
        return reason
    return attempt_error or reason


def last_line(error: str) -> str:
    """Returns the last non-blank line of an error text, truncated to the length of a reason."""
    lines = [line.strip() for line in error.splitlines() if line.strip()]
    return lines[-1][:REASON_SIZE_MAX] if lines else ""


def stack_summary(error: str) -> str:
    """Summarizes a Node.js or JVM stack trace. Returns an empty string for any other text."""
    lines = list(islice(_STACK_LINE.finditer(error), _FRAME_COUNT_MAX))
    parsed_lines = [_parse_frame(line[1]) for line in lines]
    frames = [frame for frame in parsed_lines if frame is not None]
    # A Python error is excluded even if its message quotes such a stack trace.
    if not frames or error.startswith(_TRACEBACK) or place_in(error):
        return ""
    app_frames = (frame for frame in frames if not _LIBRARY.search(frame.file))
    file, number, function = next(app_frames, frames[0])
    message = error[: lines[0].start()]
    headline = " ".join(message.split())[:_HEADLINE_LENGTH_MAX]
    return with_location(headline, _file_name(file), number, function[-_NAME_LENGTH_MAX:])


def _parse_frame(text: str) -> _StackFrame | None:
    """Parses a frame such as `async f (file:1:2)`, `file:1:2` or `a.B.f(B.java:1)`."""
    position = _POSITION.search(text)
    if position is None:
        return None
    file = text[: position.start()].removeprefix("async ")
    function = "<anonymous>"
    # A closing parenthesis means that the frame has the form `function (file:line)`.
    if ")" in position[0]:
        function, _, file = file.partition("(")
    # This check keeps "at 12:30" in a message from being mistaken for a frame.
    is_file = any(character in file for character in "./\\<[") or file.startswith("node:")
    if not is_file:
        return None
    return _StackFrame(file, position[1], function.strip())


def _file_name(path: str) -> str:
    """Returns the last component of a path or URL, without any query string."""
    without_query = path.partition("?")[0]
    name = re.split(r"[/\\]", without_query)[-1]
    return name[-_NAME_LENGTH_MAX:]
