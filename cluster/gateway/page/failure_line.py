"""Splits the one-line summary of a failure into a headline and details, for the web UI.

A summary grows while an error passes through steps, workflows and their undos:

    taskq.errors.TaskFailed: OSError: full (in the child 'save') (shop.py, line 19, in order)

The headline is the original error, here `OSError: full`. Each addition becomes a detail. The stored
texts do not change, and each is parsed by the module that writes it.
"""

from typing import NamedTuple

from taskq.messages.undos import split_undo_note
from taskq.text.error_text import (
    split_location,
    split_step_failed,
    split_wrapped,
    without_task_failed,
)
from taskq.text.step_text import split_origin

# The parsers of the additions, from the outermost to the innermost, each with the text of its
# detail. A parser returns the rest of the line, and the addition or an empty string.
_ADDITIONS = (
    (split_wrapped, "caused by {}"),
    (split_undo_note, "{}"),
    (split_location, "at {}"),
    (split_origin, "in the {}"),
    (split_step_failed, "in the step {}"),
)


class FailureLine(NamedTuple):
    """The summary of a failure, as the web UI shows it."""

    headline: str
    # Where the error was raised and what became of it, beginning with the innermost detail.
    details: list[str]


def split_failure(line: str) -> FailureLine:
    """Splits a summary. A text without any known addition becomes the headline as it is."""
    for split, template in _ADDITIONS:
        rest, addition = split(line)
        if not addition:
            continue
        if split is split_origin and addition.startswith("child "):
            rest = without_task_failed(rest)  # This wrapper adds nothing to the child's name.
        inner = split_failure(rest)
        return FailureLine(inner.headline, [*inner.details, template.format(addition)])
    return FailureLine(line, details=[])
