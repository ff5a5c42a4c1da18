"""The simulated shop that generated workflows call. It records a trace of all effects."""

import asyncio
import time
from collections.abc import Callable
from dataclasses import dataclass
from typing import ClassVar, NamedTuple
from uuid import UUID, uuid4
from zlib import crc32

from pydantic import BaseModel, Field

import taskq


class Declined(Exception):
    """The answer of a call that never succeeds."""


@dataclass(frozen=True)
class Customer:
    """A member of a set. Its hash depends on `salt`, as a string's does on PYTHONHASHSEED."""

    name: str
    salt: ClassVar[int] = 0

    def __hash__(self) -> int:
        return crc32(f"{self.name * 3} {self.salt}".encode()) >> self.salt % 16

    def __str__(self) -> str:
        return self.name


class Basket(BaseModel):
    """The argument of an order."""

    customers: set[Customer]
    id: UUID = Field(default_factory=uuid4)


class Note(BaseModel):
    """The value of a signal."""

    text: str
    id: UUID = Field(default_factory=uuid4)


class Line(NamedTuple):
    """One line of the trace.

    | kind | what | value |
    |---|---|---|
    | attempt, effect | a call, such as "charge a" | its idempotency key |
    | got | a call | the result that the workflow's code took for it |
    | saw | a place in the code | a value that must be the same in each run |
    | run, wait | a task's name, or what the code waits for | |
    | cancel, kill, deploy, approval, note | the place, or a note's text | whether it was accepted |
    | wish, answer | a wish's text | whether it was accepted; its answer in the end, or None |
    | value | a place | the value that a reader has got there |
    """

    # The token of the run; 0 outside of runs.
    run: int
    kind: str
    what: str
    value: object = ""


class Shop:
    """`before` and `after` are called with the name of a call, around its effect."""

    def __init__(self, before: Callable[[str], None], after: Callable[[str], None]) -> None:
        self.trace: list[Line] = []
        # The tokens of runs that were killed. What they still do has no effect.
        self.lost: set[int] = set()
        self._before, self._after = before, after

    def write(self, kind: str, what: str, value: object = "") -> None:
        """Adds a line of the present run."""
        if (token := taskq.current_task().token) not in self.lost:
            self.trace.append(Line(token, kind, what, value))

    def call(self, what: str, fails: int = 0, declines: bool = False, takes: float = 0) -> str:
        """Has the effect `what` after `takes` seconds, except in its first `fails` attempts."""
        self._begin(what)
        time.sleep(takes)
        return self._end(what, fails, declines)

    async def call_async(
        self, what: str, fails: int = 0, declines: bool = False, takes: float = 0
    ) -> str:
        """`call` as a coroutine."""
        self._begin(what)
        await asyncio.sleep(takes)
        return self._end(what, fails, declines)

    async def hang(self, what: str) -> str:
        """A provider that does not answer until another one has had the effect."""
        if not self._count("effect", what):
            await asyncio.sleep(60)
        return self.call(what)

    async def wait_for_printer(self) -> None:
        """Waits for a semaphore that another order holds for a moment, the first time."""
        if not self._count("wait", "printer"):
            self.write("wait", "printer")
            printer = asyncio.Semaphore(0)
            asyncio.get_running_loop().call_later(0.01, printer.release)
            await printer.acquire()

    def _begin(self, what: str) -> None:
        self.write("attempt", what, _key())
        self._before(what)

    def _end(self, what: str, fails: int, declines: bool) -> str:
        if declines:
            raise Declined(what)
        if self._count("attempt", what) <= fails:
            raise ConnectionError(what)
        self.write("effect", what, _key())
        self._after(what)
        return f"did {what}"

    def _count(self, kind: str, what: str) -> int:
        return sum((line.kind, line.what) == (kind, what) for line in self.trace)


def _key() -> str:
    task = taskq.current_task()
    return str(task.step_key if task.name == "order" else task.id)
