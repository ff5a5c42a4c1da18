"""Long work as a generator, which yields whenever it may be interrupted."""

from __future__ import annotations

from collections.abc import Generator
from typing import TypeVar

Value = TypeVar("Value")
Steps = Generator[None, None, Value]


def finish(steps: Steps[Value]) -> Value:
    """The result of work that is known to be short, or that keeps nobody waiting."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        value: Value = end.value
        return value
