"""Defines observers, the context managers that record telemetry for one operation.

Calling an observer records the operation's result, and returns that result:

    with observer as observe:
        return observe(do_the_work())

The base classes here record nothing, and are used while telemetry is off. `recording.py` has the
real observers, which call the program's own samplers and span processors, and so may raise
exceptions. `Guarded` wraps each real observer, so that a telemetry error never fails the operation.
"""

import logging
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any, Protocol
from uuid import UUID

_log = logging.getLogger("taskq.telemetry")
# Whether a telemetry error has been logged. Later errors are dropped, to avoid flooding the log.
_logged = False


class ObservedRun(Protocol):
    """The details of a running task that its span needs. `TaskContext` implements this protocol."""

    queue: str
    name: str
    attempt: int
    headers: Mapping[str, str]

    @property
    def id(self) -> UUID: ...


class RunOutcome(Protocol):
    """Tells whether a task's function succeeded, and gives the error text if it failed."""

    @property
    def ok(self) -> bool: ...
    @property
    def error(self) -> str: ...


class Observer:
    """The base class of observers. It records nothing."""

    __slots__ = ()

    def __enter__(self) -> Observer:
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        """Finishes the observation. `error` is the exception that the operation raised, if any."""

    def __call__[Value](self, value: Value) -> Value:
        """Receives the operation's result, and returns it unchanged."""
        return value


class SendObserver(Observer):
    """The base class of the observers for submitting tasks. It records nothing.

    The caller must send the observer's `commands`, because a subclass adds trace headers to them.
    """

    __slots__ = ("commands",)

    def __init__(self, commands: list[Any]) -> None:
        self.commands = commands

    def __enter__(self) -> SendObserver:
        return self


@contextmanager
def harmless() -> Iterator[None]:
    """Suppresses exceptions from telemetry code. The first one in the process is logged."""
    global _logged  # noqa: PLW0603 - the flag is meant to be process-wide
    try:
        yield
    except Exception:  # noqa: BLE001 - telemetry must never fail a task
        if not _logged:
            _logged = True
            _log.exception(
                "OpenTelemetry failed; tasks are not affected. Further errors are not logged."
            )


class Guarded(Observer):
    """Wraps the observer that `make` creates, and suppresses its exceptions.

    If the observer cannot be created or entered, it is not used any further.
    """

    __slots__ = ("inner",)

    def __init__(self, make: Callable[[], Observer]) -> None:
        self.inner: Observer | None = None
        with harmless():
            self.inner = make()

    def __enter__(self) -> Guarded:
        inner = self.inner
        self.inner = None  # It is restored only if entering succeeds.
        if inner is not None:
            with harmless():
                inner.__enter__()
                self.inner = inner
        return self

    def __call__[Value](self, value: Value) -> Value:
        if self.inner is not None:
            with harmless():
                self.inner(value)
        return value

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        if self.inner is not None:
            with harmless():
                self.inner.__exit__(kind, error, trace)


class GuardedSend(SendObserver):
    """Wraps a `SendObserver` and suppresses its exceptions.

    If the observer fails, the original commands are sent, without trace headers.
    """

    __slots__ = ("_guarded",)

    def __init__(self, commands: list[Any], make: Callable[[], SendObserver]) -> None:
        super().__init__(commands)
        self._guarded = Guarded(make)

    def __enter__(self) -> GuardedSend:
        self._guarded.__enter__()
        if isinstance(self._guarded.inner, SendObserver):
            self.commands = self._guarded.inner.commands
        return self

    def __call__[Value](self, value: Value) -> Value:
        return self._guarded(value)

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        self._guarded.__exit__(kind, error, trace)
