"""Sends a batch of rows to the cluster, and says what became of each. Knows no database.

Submits go first, in order and one request at a time. Then the signals follow, in order for each
subject. So no signal overtakes a submit.
"""

from __future__ import annotations

import asyncio
import math
import time
from enum import Enum, auto
from typing import Any, NamedTuple
from uuid import UUID

from taskq.client.calls.batch import batch_answers, batch_of, in_frames
from taskq.client.network.channel import Channel
from taskq.client.submitting.terms import with_upgrade_hint
from taskq.commands import GetStats, QueryStatus
from taskq.errors import (
    ErrorCode,
    NotFound,
    PermissionDenied,
    QueueFull,
    RequestRefused,
    TaskqError,
    Unavailable,
)
from taskq.messages.flow import Enqueue, NewTask, Submit
from taskq.messages.mailbox import Deliver, ReadAnswer
from taskq.messages.steps import FindKey, Signal
from taskq.messages.terms import SUBMITTER
from taskq.outbox.entries import AnySignal, NewerFormat, StartEntry, decode
from taskq.outbox.table import Row
from taskq.results import Stats, TaskState
from taskq.text.refusal_text import is_missing_role, mentions_term

# The deadline of each request. After as long, the rest of a batch is left for the next one.
REQUEST_SECS = 5.0
# Without a `max_age`, rows up to this age are sent whatever the cluster still keeps.
RECENT_SECS = 86_400.0
# How far the clocks of the relay and the cluster may differ.
_CLOCK_MARGIN_SECS = 60.0

_HELD = "an earlier row for the same task or unique key is waiting"
_TOO_OLD = (
    "the row is older than the relay's max_age, and the cluster does not know its task: it was"
    " never sent, or has ended and is no longer kept"
)


class Fate(Enum):
    """What is to happen to a row."""

    SENT = auto()
    WAITS = auto()
    REFUSED = auto()
    # A signal has no receiver. That is final unless an earlier row is waiting.
    UNRECEIVED = auto()
    # The holder of a signal's key must be stored first, or a repeat could reach the next one.
    PINNED = auto()


class RowOutcome(NamedTuple):
    """The fate of a row, with its reason or its receiver."""

    fate: Fate
    text: str = ""


_SENT = RowOutcome(Fate.SENT)


async def find_submit(
    channel: Channel, submit_id: bytes, queue: str, secs: float | None = None
) -> tuple[bytes, bool] | None:
    """The task of an earlier submit, and whether the submit has joined it. None if the cluster does
    not know the id.

    It sends a submit that can never make a task: a known id is answered before a task is checked.
    """
    invalid = NewTask(submit_id, queue, delay_ms=1, run_at_wall_ms=1)
    answer = await _ask(channel, Enqueue([invalid], True), secs)
    if isinstance(answer, RequestRefused):
        return None
    ((is_known, found),) = answer.answers
    return (found[0], found[1]) if is_known else None


def _concerns_the_row(error: TaskqError) -> bool:
    """Whether an error says something about what was sent, and not about the cluster or the key."""
    if isinstance(error, PermissionDenied):
        return error.code == ErrorCode.PERMISSION_DENIED and not is_missing_role(error.message)
    return isinstance(error, RequestRefused) and not isinstance(error, Unavailable)


async def _ask(channel: Channel, command: Any, secs: float | None = None) -> Any:
    """The reply or, as a value, a refusal that concerns the row. Raises all other errors."""
    try:
        return await channel.send(command, secs or REQUEST_SECS)
    except TaskqError as error:
        if not _concerns_the_row(error):
            raise
        return error


def _outcome_of(answer: Any) -> RowOutcome:
    if not isinstance(answer, TaskqError):
        return _SENT
    if not _concerns_the_row(answer):
        raise answer
    fate = Fate.WAITS if isinstance(answer, QueueFull) else Fate.REFUSED
    return RowOutcome(fate, str(with_upgrade_hint(answer)))


def _outcome_of_signal(answer: Any) -> RowOutcome:
    if isinstance(answer, RequestRefused) and answer.retry_after:
        return RowOutcome(Fate.WAITS, str(answer))  # for the receiver's redrive, or for room
    return _outcome_of(answer)


class Delivery:
    """One attempt to send rows. `outcomes` has those that it got to, by id. `failure` is the error
    that has ended it early, if the cluster is away.

    A submit older than `max_age` seconds is refused unless the cluster has it. With None, an old
    submit is refused only if the cluster may have run and removed its task.
    """

    def __init__(self, channel: Channel, max_age: float | None = math.inf) -> None:
        self.outcomes: dict[int, RowOutcome] = {}
        self.failure: TaskqError | None = None
        self._channel = channel
        self._max_age = max_age
        # Older rows are looked up in the cluster before they are sent.
        self._recent_secs = RECENT_SECS if max_age is None else max_age
        self._began_at = time.time()  # the moment to which the ages of the rows refer
        self._deadline = time.monotonic() + REQUEST_SECS
        self._waiting: set[str] = set()  # subjects

    def _goes_on(self) -> bool:
        return self.failure is None and time.monotonic() < self._deadline

    def _note(self, row: Row, outcome: RowOutcome) -> None:
        self.outcomes[row.id] = outcome
        if outcome.fate is Fate.WAITS:
            self._waiting.add(row.subject)

    async def send(self, rows: list[Row]) -> None:
        """Sends rows, which are in the order of their ids."""
        submits, signals = self._sorted(rows)
        try:
            await self._submit_all(submits)
        except TaskqError as error:
            self.failure = error
        await asyncio.gather(*map(self._signal_in_order, signals.values()))

    def _sorted(
        self, rows: list[Row]
    ) -> tuple[list[tuple[Row, Submit]], dict[str, list[tuple[Row, AnySignal]]]]:
        """The submits, and the signals by subject. They end before a submit that must follow a
        signal, or a submit of another lane, which a cap may refuse alone."""
        submits: list[tuple[Row, Submit]] = []
        signals: dict[str, list[tuple[Row, AnySignal]]] = {}
        lanes: dict[str, str] = {}  # by subject
        for row in rows:
            if row.is_held or row.subject in self._waiting:
                self._note(row, RowOutcome(Fate.WAITS, _HELD))
                continue
            try:
                entry = decode(row.body)
            except ValueError as error:
                fate = Fate.WAITS if isinstance(error, NewerFormat) else Fate.REFUSED
                self._note(row, RowOutcome(fate, str(error)))
                continue
            if isinstance(entry, AnySignal):
                signals.setdefault(row.subject, []).append((row, entry))
                continue
            lane = entry.terms.get("lane", "") if isinstance(entry, NewTask) else ""
            if row.subject in signals or lanes.setdefault(row.subject, lane) != lane:
                break
            submits.append((row, entry))
        return submits, signals

    async def _safe_age(self) -> float:
        """The age up to which a row is sent if the cluster does not know its id. Ask for the id
        first: the cluster may remove its task in between."""
        if self._max_age is not None:
            return self._max_age
        stats: Stats = await self._channel.send(GetStats(), REQUEST_SECS)
        if not stats.kept_since_wall_ms:  # a node before version 0.5
            return RECENT_SECS
        kept_secs = self._began_at - stats.kept_since_wall_ms / 1000
        return max(RECENT_SECS, kept_secs - _CLOCK_MARGIN_SECS)

    # --- submits ----------------------------------------------------------------------------------

    async def _submit_all(self, submits: list[tuple[Row, Submit]]) -> None:
        old = [(row, task) for row, task in submits if row.age > self._recent_secs]
        if old:
            await self._check_old(old)
        rest = [(row, task) for row, task in submits if row.id not in self.outcomes]
        for frame in in_frames([task for _, task in rest]):
            await self._submit(rest[: len(frame)])
            del rest[: len(frame)]

    async def _check_old(self, old: list[tuple[Row, Submit]]) -> None:
        """Settles the old submits that the cluster has, and those that must not be sent."""
        lookups = [find_submit(self._channel, task.id or b"", task.queue) for _, task in old]
        answers = await asyncio.gather(*lookups)
        safe_age = await self._safe_age()
        # Slow lookups must not use up the time for sending, or each round would only repeat them.
        self._deadline = time.monotonic() + REQUEST_SECS
        for (row, _), found in zip(old, answers, strict=True):
            if found:
                self._note(row, _SENT)
            elif row.age > safe_age:
                self._note(row, RowOutcome(Fate.REFUSED, _TOO_OLD))

    async def _submit(self, some: list[tuple[Row, Submit]]) -> None:
        """A node refuses a whole request for some faults of one task, so that is sent in halves."""
        if not self._goes_on():
            return
        batch = batch_of([task for _, task in some])
        reply = await _ask(self._channel, batch)
        if not isinstance(reply, TaskqError):
            answers = batch_answers(batch, reply)
        elif len(some) == 1 or isinstance(reply, QueueFull):
            answers = [reply] * len(some)
        else:
            await self._submit(some[: len(some) // 2])
            await self._submit(some[len(some) // 2 :])
            return
        again: list[tuple[Row, Submit]] = []
        for (row, task), answer in zip(some, answers, strict=True):
            outcome = _outcome_of(answer)
            if (
                isinstance(task, NewTask)
                and SUBMITTER in task.terms
                and mentions_term(outcome.text, SUBMITTER)
            ):
                # The cluster is below feature level 3.
                terms = {name: text for name, text in task.terms.items() if name != SUBMITTER}
                again.append((row, task._replace(terms=terms)))
            else:
                self._note(row, outcome)
        if again:
            await self._submit(again)

    # --- signals ----------------------------------------------------------------------------------

    async def _signal_in_order(self, signals: list[tuple[Row, AnySignal]]) -> None:
        pinned: RowOutcome | None = None
        is_guess = False  # a start may pin a task that it has not submitted yet
        for row, entry in signals:
            if not self._goes_on():
                return
            if row.subject in self._waiting:
                self._note(row, RowOutcome(Fate.WAITS, _HELD))
            elif pinned is None:
                try:
                    outcome = await self._signal(row, entry)
                except TaskqError as error:
                    self.failure = error
                    return
                self._note(row, outcome)
                pinned = outcome if outcome.fate is Fate.PINNED else None
                is_guess = isinstance(entry, StartEntry)
            elif entry.unique and (isinstance(entry, StartEntry) or not is_guess):
                self._note(row, pinned)

    async def _signal(self, row: Row, entry: AnySignal) -> RowOutcome:
        if isinstance(entry, StartEntry):
            return await self._start(row, entry)
        channel = self._channel
        if entry.unique and not row.receiver:
            answer = await _ask(channel, FindKey(entry.queue, entry.unique))
            if not isinstance(answer, TaskqError):
                holder = str(UUID(bytes=answer.task_id))
                view = await _ask(channel, QueryStatus(answer.task_id, with_result=False))
                if not isinstance(view, TaskqError) and view.state == TaskState.DEAD:
                    return RowOutcome(Fate.WAITS, f"task {holder} is dead: redrive or replace it")
                return RowOutcome(Fate.PINNED, holder)
        else:
            to = UUID(row.receiver).bytes if entry.unique else entry.to
            signal = Signal(to, entry.name, entry.key, entry.value)
            answer = await _ask(channel, signal)
            if isinstance(answer, NotFound) and (
                found := await find_submit(channel, to, entry.queue)
            ):
                answer = await _ask(channel, signal._replace(task_id=found[0]))
        if isinstance(answer, NotFound):
            return RowOutcome(Fate.UNRECEIVED, str(answer))
        return _outcome_of_signal(answer)

    async def _start(self, row: Row, entry: StartEntry) -> RowOutcome:
        """The unique key remembers a signal only for the repeat window, but its receiver for as
        long as that is kept. So the likely receiver is pinned, and is asked before each send."""
        channel, (name, key, value, task) = self._channel, entry
        if not row.receiver:
            holder = await _ask(channel, FindKey(task.queue, entry.unique))
            likely = task.id if isinstance(holder, TaskqError) else holder.task_id
            return RowOutcome(Fate.PINNED, str(UUID(bytes=likely)))
        answer = await _ask(channel, ReadAnswer(UUID(row.receiver).bytes, name, key))
        if isinstance(answer, NotFound):
            # A restart makes a workflow forget its signals, so what the cluster keeps is no proof.
            if row.age > self._recent_secs:
                return RowOutcome(Fate.REFUSED, _TOO_OLD)
            answer = await _ask(channel, Deliver(name, key, value, start=task))
        if isinstance(answer, RequestRefused) and answer.code == ErrorCode.UNKNOWN_MESSAGE:
            return RowOutcome(Fate.WAITS, str(answer))  # for an upgrade
        return _outcome_of_signal(answer)
