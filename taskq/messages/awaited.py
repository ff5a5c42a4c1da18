"""What a suspended workflow waits for, as data from which the machine finds deadlocks.

A run sends this with its `Wait`, but only if nothing except other tasks and timers can let the
workflow continue. The value has a line for each wait: a letter for its kind, and a step's name.
"""

from __future__ import annotations

from collections.abc import Iterable
from enum import StrEnum
from typing import Final, NamedTuple

# Bytes of the value. It is stored with the head of the task's steps.
AWAITED_SIZE_MAX: Final = 2_048


class AwaitedKind(StrEnum):
    """What ends one wait."""

    CHILD = "c"  # the end of the child with this name
    GATHER = "g"  # the ends of all children `name/N`
    ANY_CHILD = "o"  # the end of one of the open children; it stands for a list that is too long
    ANSWER = "a"  # the answer to the ask whose timer has this name
    TIME = "t"  # a timeout, a sleep or a retry


class Awaited(NamedTuple):
    """One of the events of which the first lets a workflow continue."""

    kind: AwaitedKind
    name: str = ""


TIME: Final = Awaited(AwaitedKind.TIME)


def encode_awaited(events: Iterable[Awaited]) -> bytes:
    """Returns the value for these events. It is empty if no other task is awaited, or too many."""
    unique = list(dict.fromkeys(events))
    if not unique or unique == [TIME]:
        return b""
    value = _lines(unique)
    if len(value) > AWAITED_SIZE_MAX:
        of_children = (AwaitedKind.CHILD, AwaitedKind.GATHER)
        others = [event for event in unique if event.kind not in of_children]
        value = _lines([*others, Awaited(AwaitedKind.ANY_CHILD)])
    return value if len(value) <= AWAITED_SIZE_MAX else b""


def _lines(events: list[Awaited]) -> bytes:
    return "\n".join([event.kind + event.name for event in events]).encode()


def decode_awaited(value: bytes) -> list[Awaited]:
    """Returns the events in a value, or none if it is empty or invalid."""
    if len(value) > AWAITED_SIZE_MAX:
        return []
    try:
        return [Awaited(AwaitedKind(line[:1]), line[1:]) for line in value.decode().split("\n")]
    except ValueError:
        return []
