"""Answers that people who look at the same time share, so that the node is asked once for all."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Hashable
from functools import partial
from typing import Any

from taskq.client.runtime.shield import shielded

# How old an answer may be. A page asks every 2 s. Seconds.
AGE_SECS = 1.5
# One that took long to make lives so many times as long: making it takes a small part of the time.
REST = 10
# But no longer than this: it may only have waited for an election. Seconds.
REST_SECS_MAX = 5.0
COUNT_MAX = 300
# A view of more bytes is shared only while it is being made.
SIZE_MAX = 256 * 1024


class _Answer:
    __slots__ = ("age_secs", "until", "value")

    def __init__(self, value: asyncio.Future[Any], age_secs: float) -> None:
        self.value = value
        self.age_secs = age_secs
        self.until = float("inf")  # it is being made


class Shared:
    """See the module."""

    def __init__(self) -> None:
        self._answers: dict[Hashable, _Answer] = {}

    async def take(
        self, name: Hashable, make: Callable[[], Awaitable[Any]], age_secs: float = AGE_SECS
    ) -> Any:
        """What `make` makes, or what it made for another one within `age_secs`. Errors are not
        kept."""
        loop = asyncio.get_running_loop()
        answer = self._answers.get(name)
        if answer is None or answer.until < loop.time():
            self._answers.pop(name, None)
            while len(self._answers) >= COUNT_MAX:
                del self._answers[next(iter(self._answers))]
            answer = self._answers[name] = _Answer(asyncio.ensure_future(make()), age_secs)
            answer.value.add_done_callback(partial(self._made, name, answer, loop.time()))
        # The others still wait if this one goes away.
        return await shielded(answer.value)

    def _made(
        self, name: Hashable, answer: _Answer, began: float, value: asyncio.Future[Any]
    ) -> None:
        if value.cancelled() or value.exception() is not None or _is_large(value.result()):
            if self._answers.get(name) is answer:
                del self._answers[name]
            return
        now = asyncio.get_running_loop().time()
        answer.until = now + max(answer.age_secs, min(REST * (now - began), REST_SECS_MAX))

    def forget(self) -> None:
        """Something was changed: what was known may be old."""
        self._answers.clear()


def _is_large(value: Any) -> bool:
    return isinstance(value, bytes) and len(value) > SIZE_MAX
