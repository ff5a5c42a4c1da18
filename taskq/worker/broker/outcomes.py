"""Hands in outcomes, many in a frame, until the cluster has answered each.

One frame is under way at a time: what ends meanwhile goes into the next one, so that load makes
frames larger. An outcome leaves only with an answer; its token stays in the heartbeats till then.
"""

from __future__ import annotations

import asyncio
import logging
import uuid
from collections import Counter, deque
from collections.abc import Callable
from itertools import islice

from taskq.commands import TaskResult
from taskq.errors import NotFound, RequestRefused, StaleToken, TaskqError, Unavailable
from taskq.functions.failure import first_line
from taskq.limits import BATCH_COUNT_MAX
from taskq.messages.flow import RetryAfter
from taskq.results import TaskState
from taskq.telemetry.points import settling
from taskq.worker.broker.held import Held, batch_count
from taskq.worker.broker.link import PAUSE_SECS, TRANSIENT, Link

_log = logging.getLogger("taskq.worker")


class Outcomes:
    """The outcomes not yet answered. `changed` is set whenever one has been.

    `counts` gets "completed", "failed" and "dropped" (the lease was lost in between). `name` is the
    worker's.
    """

    def __init__(
        self,
        link: Link,
        held: Held,
        counts: Counter[str],
        changed: asyncio.Event,
        name: str = "",
    ) -> None:
        self._link = link
        self._held = held
        self._counts = counts
        self._changed = changed
        self._name = name
        self._waiting: deque[TaskResult] = deque()
        # By token: failures that say when their retry is.
        self._retry_ms: dict[int, int] = {}
        self._have_some = asyncio.Event()

    def __len__(self) -> int:
        return len(self._waiting)

    def put(self, outcome: TaskResult, retry_ms: int | None = None) -> None:
        """Takes an outcome in. `retry_ms` stands in place of the backoff of a failure."""
        if retry_ms is not None:
            self._retry_ms[outcome.token] = retry_ms
        self._waiting.append(outcome)
        self._have_some.set()

    async def send_all(self, now: Callable[[], float]) -> None:
        """Sends outcomes for ever. Raises nothing that the cluster can cause."""
        while True:
            if not self._waiting:
                self._have_some.clear()
                await self._have_some.wait()
            if await self._send(BATCH_COUNT_MAX, now):
                continue
            # The frame as a whole was refused: a bad outcome must not take the others with it.
            for _ in range(min(len(self._waiting), BATCH_COUNT_MAX)):
                await self._send(1, now)

    async def _send(self, count_max: int, now: Callable[[], float]) -> bool:
        """Sends one frame. False where it was refused as a whole and holds several outcomes."""
        waiting = list(islice(self._waiting, count_max))
        batch = waiting[: batch_count(waiting, count_max)]
        try:
            with settling(batch, self._held, self._name) as told:
                answers = told(await self._hand_in(batch))
        except TRANSIENT as error:
            _log.warning("Outcomes not answered, sending them again: %s", error)
            await asyncio.sleep(PAUSE_SECS)
            return True
        except RequestRefused as error:
            if len(batch) > 1:
                return False
            answers = [error]
        self._held.contact(now())
        for outcome, answer in zip(batch, answers, strict=True):
            self._waiting.popleft()
            self._take_answer(outcome, answer)
        self._changed.set()
        if any(_worth_repeating(answer) for answer in answers):
            await asyncio.sleep(PAUSE_SECS)
        return True

    async def _hand_in(self, batch: list[TaskResult]) -> list[TaskqError | TaskState]:
        if not self._retry_ms:
            return await self._link.send(batch)
        timed = [one for one in batch if one.token in self._retry_ms]
        states = await asyncio.gather(*map(self._retry_after, timed))
        done = {one.token: state for one, state in zip(timed, states, strict=True)}
        rest = [one for one in batch if done.get(one.token) is None]
        answers = iter(await self._link.send(rest) if rest else [])
        return [next(answers) if (state := done.get(one.token)) is None else state for one in batch]

    async def _retry_after(self, failure: TaskResult) -> TaskState | None:
        """None if it has to go as a plain failure: an older cluster knows no such command."""
        task_id, token = failure.task_id, failure.token
        state = None
        try:
            command = RetryAfter(task_id, token, failure.error, self._retry_ms[token])
            state = await self._link.retry_after(command)
        except TRANSIENT:
            raise
        except RequestRefused as error:
            _log.warning(
                "Task %s: the time of its retry is not set: %s", self._title(failure), error
            )
        self._retry_ms.pop(token, None)
        return state

    def _take_answer(self, outcome: TaskResult, answer: TaskqError | TaskState) -> None:
        if not isinstance(answer, TaskqError):
            self._log_end(outcome, answer)
            self._held.answered(outcome.token)
            self._counts["completed" if outcome.ok else "failed"] += 1
        elif _worth_repeating(answer):
            self.put(outcome)
        elif outcome.ok and not isinstance(answer, StaleToken | NotFound):
            # Too large, most likely. Left alone, the lease would run out and the same happen again.
            _log.warning("Task %s: result refused: %s", self._title(outcome), answer)
            self.put(
                TaskResult(
                    task_id=outcome.task_id,
                    token=outcome.token,
                    ok=False,
                    error=f"The result was refused: {answer}",
                    retry=False,
                )
            )
        else:
            _log.warning("Task %s: outcome refused and dropped: %s", self._title(outcome), answer)
            self._held.answered(outcome.token)
            self._counts["dropped"] += 1

    def _log_end(self, outcome: TaskResult, state: TaskState) -> None:
        if outcome.ok:
            if _log.isEnabledFor(logging.INFO):
                _log.info("Task %s succeeded in %s.", self._title(outcome), self._run_time(outcome))
            return
        reason = first_line(outcome.error)
        title, run_time = self._title(outcome), self._run_time(outcome)
        if state is TaskState.CANCELLED:
            _log.warning("Task %s was cancelled after %s: %s", title, run_time, reason)
        elif state is TaskState.DEAD:
            # An error, so that what collects errors hears of it.
            _log.error("Task %s failed for good after %s: %s", title, run_time, reason)
        else:
            _log.warning("Task %s failed after %s and is retried: %s", title, run_time, reason)

    def _title(self, outcome: TaskResult) -> str:
        holding = self._held.get(outcome.token)
        name = "" if holding is None else holding.task.name
        return f"{name} {uuid.UUID(bytes=outcome.task_id)}".lstrip()

    def _run_time(self, outcome: TaskResult) -> str:
        holding = self._held.get(outcome.token)
        return f"{0.0 if holding is None else holding.run_secs:.3f} s"


def _worth_repeating(problem: TaskqError | TaskState) -> bool:
    if isinstance(problem, RequestRefused):
        return problem.retry_after > 0 or isinstance(problem, Unavailable)
    return isinstance(problem, TRANSIENT)
