"""Encodes the events that a suspended workflow waits for, so that the cluster can find deadlocks.

The workflow can continue as soon as any one of the events happens. A worker sends the list with its
`Wait` command if every event comes from another task or from a timer.

The encoding has one line per event. A line consists of a letter for the kind of event, followed by
the name of the step that waits for it.
"""

from collections.abc import Iterable
from enum import StrEnum
from typing import Final, NamedTuple

# The maximum bytes of an encoded list, which is stored in the workflow's summary record.
AWAITED_SIZE_MAX: Final = 2_048


class AwaitedKind(StrEnum):
    """The kinds of events that can end a wait."""

    CHILD = "c"  # the child task with this step name ends
    GATHER = "g"  # all children with the step names `name/N` have ended
    ANY_CHILD = "o"  # any child ends; used if there are too many children to list
    ANSWER = "a"  # another workflow answers a signal; the step name is that of the wait's timeout
    TIME = "t"  # a timeout, a sleep or a retry


class Awaited(NamedTuple):
    """An event that lets a workflow continue."""

    kind: AwaitedKind
    name: str = ""


TIME: Final = Awaited(AwaitedKind.TIME)


def encode_awaited(events: Iterable[Awaited]) -> bytes:
    """Encodes events. Returns empty bytes if they involve no other task, or do not fit."""
    unique = list(dict.fromkeys(events))
    if not unique or unique == [TIME]:
        return b""
    value = _lines(unique)
    if len(value) > AWAITED_SIZE_MAX:
        # Shorten the list by replacing all events of children with a single ANY_CHILD.
        child_kinds = (AwaitedKind.CHILD, AwaitedKind.GATHER)
        others = [event for event in unique if event.kind not in child_kinds]
        value = _lines([*others, Awaited(AwaitedKind.ANY_CHILD)])
    return value if len(value) <= AWAITED_SIZE_MAX else b""


def _lines(events: list[Awaited]) -> bytes:
    return "\n".join([event.kind + event.name for event in events]).encode()


def decode_awaited(value: bytes) -> list[Awaited]:
    """Decodes a list of events. Returns an empty list if the value is empty or invalid."""
    if len(value) > AWAITED_SIZE_MAX:
        return []
    try:
        return [Awaited(AwaitedKind(line[:1]), line[1:]) for line in value.decode().split("\n")]
    except ValueError:
        return []
