"""A list of callbacks that are called one after the other."""

from __future__ import annotations

from collections.abc import Callable
from typing import Generic, ParamSpec

Arguments = ParamSpec("Arguments")


class Listeners(Generic[Arguments]):
    """See the module."""

    def __init__(self) -> None:
        self._all: list[Callable[Arguments, None]] = []

    def append(self, listener: Callable[Arguments, None]) -> None:
        """Adds a listener for later calls of `tell`."""
        self._all.append(listener)

    def tell(self, *arguments: Arguments.args, **named: Arguments.kwargs) -> None:
        """Calls all listeners, in the order in which they were added."""
        for listener in self._all:
            listener(*arguments, **named)
