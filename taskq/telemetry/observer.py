"""Observers of operations, and the guard that keeps their errors away from the work that they
describe. A sampler or a span processor is code of the program, and may fail."""

from __future__ import annotations

import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Protocol, TypeVar
from uuid import UUID

Value = TypeVar("Value")

_log = logging.getLogger("taskq.telemetry")
# The first error has its traceback in the log; one for each task would fill it.
_logged = False


class ObservedRun(Protocol):
    """What a span says of a run. `TaskContext` has it."""

    queue: str
    name: str
    attempt: int
    headers: Mapping[str, str]

    @property
    def id(self) -> UUID: ...


class RunOutcome(Protocol):
    """How a run has ended."""

    @property
    def ok(self) -> bool: ...
    @property
    def error(self) -> str: ...


class Observer:
    """An operation under way that nobody observes. Called with its outcome, it returns that."""

    __slots__ = ()

    def __enter__(self) -> Observer:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        """The operation has ended, with an error or without."""

    def __call__(self, value: Value) -> Value:
        """Takes the outcome."""
        return value


class SendObserver(Observer):
    """A submit that nobody observes. `commands` are what is to be sent."""

    __slots__ = ("commands",)

    def __init__(self, commands: list[Any]) -> None:
        self.commands = commands

    def __enter__(self) -> SendObserver:
        return self


@contextmanager
def harmless() -> Iterator[None]:
    """Logs the first error of all such blocks, and raises none."""
    global _logged  # noqa: PLW0603 - one for the process is its purpose
    try:
        yield
    except Exception:  # noqa: BLE001 - no task may fail for its span
        if not _logged:
            _logged = True
            _log.exception(
                "OpenTelemetry failed; tasks are not affected. Further errors are not logged."
            )


class Guarded(Observer):
    """An operation that is observed by what `make` returns, until that fails."""

    __slots__ = ("inner",)

    def __init__(self, make: Callable[[], Observer]) -> None:
        self.inner: Observer | None = None
        with harmless():
            self.inner = make()

    def __enter__(self) -> Guarded:
        inner, self.inner = self.inner, None
        if inner is not None:
            with harmless():
                inner.__enter__()
                self.inner = inner
        return self

    def __call__(self, value: Value) -> Value:
        if self.inner is not None:
            with harmless():
                self.inner(value)
        return value

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if self.inner is not None:
            with harmless():
                self.inner.__exit__(kind, error, trace)


class GuardedSend(SendObserver):
    """The same for a submit. If it fails, the commands are sent as they were."""

    __slots__ = ("_guarded",)

    def __init__(self, commands: list[Any], make: Callable[[], SendObserver]) -> None:
        super().__init__(commands)
        self._guarded = Guarded(make)

    def __enter__(self) -> GuardedSend:
        self._guarded.__enter__()
        if isinstance(self._guarded.inner, SendObserver):
            self.commands = self._guarded.inner.commands
        return self

    def __call__(self, value: Value) -> Value:
        return self._guarded(value)

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self._guarded.__exit__(kind, error, trace)
