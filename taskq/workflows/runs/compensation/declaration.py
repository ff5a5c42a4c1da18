"""Describes the calls of `taskq.undo` in one run."""

from collections.abc import Callable, Iterable
from typing import NamedTuple


class Declaration(NamedTuple):
    """One call of `taskq.undo`."""

    # The name of the undo's task.
    name: str
    # A digest of the task and its arguments.
    call: str
    # Returns the calls that have only some of the arguments.
    shorter_calls: Callable[[], Iterable[str]]
    # Returns the texts, integers and ids among the arguments, as texts.
    identifiers: Callable[[], Iterable[str]]
    # Takes the undo's key, and returns the serialized task.
    pack: Callable[[str], bytes]
    always: bool
    # The task's option of that name.
    check_arguments: bool
    # The first step that precedes the declaration in its `shield()` block, or "".
    covered_step: str


class Declared(NamedTuple):
    """A declaration that its run has counted."""

    # How many declarations precede it.
    index: int  # type: ignore[assignment]
    key: str
    declaration: Declaration


def function_of(task: str) -> str:
    """Returns the name of a task without its module, which a deploy may change."""
    return task.rpartition(".")[2]
