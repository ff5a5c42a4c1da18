"""Writes and parses the texts that identify a step of a workflow.

These texts are stored in errors and step names, so the wording must not change.
"""

import ast
import re
from contextlib import suppress

# An exception from a step gets a note such as "(in the step 'charge')", which names its origin.
_ORIGIN_PREFIX = "(in the "
# Matches a name in that note, which is a Python string literal.
_QUOTED_NAME = r"""('(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*")"""
# These match the part of the note after the prefix. The group is the name.
_STEP_ORIGIN = re.compile(rf"step {_QUOTED_NAME}\)")
_ANY_ORIGIN = re.compile(rf"(?:step|child) {_QUOTED_NAME}\)")


def step_origin(name: str) -> str:
    """Returns the note that is added to an exception raised in a step."""
    return f"{_ORIGIN_PREFIX}step {name!r})"


def child_origin(name: str) -> str:
    """Returns the note that is added to the exception for a failed child task."""
    return f"{_ORIGIN_PREFIX}child {name!r})"


def is_origin(note: str) -> bool:
    """Returns whether an exception's note names the step or child task that failed."""
    return note.startswith(_ORIGIN_PREFIX)


def split_origin(line: str) -> tuple[str, str]:
    """Splits a note of origin from the end of a line.

    Returns the rest of the line, and the origin, such as `child 'mail'`. The origin may be empty.
    """
    rest, separator, origin = line.rpartition(f" {_ORIGIN_PREFIX}")
    if separator and _ANY_ORIGIN.fullmatch(origin):
        return rest, origin.removesuffix(")")
    return line, ""


def failed_step(error: str) -> str:
    """Returns the step name from the note in an error's last line, or "" if there is none."""
    last_line = error.rpartition("\n")[2]
    origin = last_line.rpartition(_ORIGIN_PREFIX)[2]
    match = _STEP_ORIGIN.match(origin)
    if match:
        with suppress(SyntaxError, ValueError):
            name = str(ast.literal_eval(match[1]))
            return name.encode(errors="replace").decode()  # replaces lone surrogates
    return ""


def ask_step_prefix(signal: str) -> str:
    """Returns the start of the name of a step that sends a signal and waits for the answer.

    The whole name is `ask SIGNAL of RECEIVER`.
    """
    return f"ask {signal} of"


def possible_asked_signals(step_name: str) -> list[str]:
    """Returns each possible SIGNAL in a step name of the form `ask SIGNAL of RECEIVER`.

    There can be several, because both the signal and the receiver may contain " of ".
    """
    parts = step_name.removeprefix("ask ").split(" of ")
    return [" of ".join(parts[:count]) for count in range(1, len(parts))]
