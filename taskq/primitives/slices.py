"""Supports long computations that are written as generators.

Such a generator yields wherever it can be paused, so that its caller can do other work in between.
Its return value is the result of the computation.
"""

from collections.abc import Generator

type Steps[Value] = Generator[None, None, Value]


def finish[Value](steps: Steps[Value]) -> Value:
    """Runs a computation without pausing, and returns its result. This blocks the caller."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        value: Value = end.value
        return value
