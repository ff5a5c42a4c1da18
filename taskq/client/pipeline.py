"""Submits that return at once, and are on disk when their `with` block ends.

They are sent in the background, on the clients' event loop. One batch is under way at a time,
because the cluster keeps no order between requests. What is submitted meanwhile goes into the next
one. The caller's thread only appends to the sender's `_waiting`; all else happens on the loop, so
the two share no lock.
"""

from __future__ import annotations

import asyncio
import os
import threading
import time
import weakref
from collections import deque
from collections.abc import Callable, Coroutine
from contextvars import ContextVar, copy_context
from functools import partial
from typing import Annotated, Any, NamedTuple, NoReturn, Self
from uuid import UUID

from taskq.client.calls.batch import RETRY_SECONDS, in_frames, submit_all
from taskq.client.network.channel import Channel
from taskq.client.runtime.current_run import pause_for_room, room_seconds
from taskq.client.runtime.loop_thread import loop_thread
from taskq.client.runtime.watch import StallTimeout
from taskq.client.submitting.submitter import Sending, exceed_caps, send_submits, send_within_caps
from taskq.client.submitting.terms import with_upgrade_hint
from taskq.errors import (
    ConnectionFailed,
    InvalidRequest,
    OutcomeUnknown,
    QueueFull,
    TaskqError,
    Unavailable,
)
from taskq.limits import BATCH_COUNT_MAX, MIB
from taskq.messages.flow import NewTask, Submit
from taskq.telemetry.points import sending, traced

# A submit blocks while so many others, or so many bytes, wait to be sent.
WAITING_COUNT_MAX = 10_000
WAITING_SIZE_MAX = 16 * MIB
# Each failure is kept until the end of the block. After so many, nothing more is sent.
FAILURE_COUNT_MAX = 10_000

# After these nothing more is sent either: each further batch would wait for its whole time-out.
_OUTAGES = (ConnectionFailed, OutcomeUnknown, Unavailable)
# After Ctrl-C in the block, the submits before it are still sent for so long.
GRACE_SECONDS = 2.0
# The message of an error names so many submits.
NAMED_COUNT_MAX = 3
# These end a block like its last line. They show no traceback that could tell of failures.
_QUIET_ENDS = (SystemExit, GeneratorExit)

# The innermost comes first. A copy of the context may outlive them, or move to another thread.
# Weak: a signal handler's exception can skip `__exit__`, and the block must not stay open for ever.
_entered: ContextVar[tuple[weakref.ref[Pipeline], ...]] = ContextVar("taskq_pipelines", default=())


class FailedSubmit(NamedTuple):
    """A submit of a pipeline that failed, or whose outcome is unknown."""

    position: Annotated[int, "which submit of the block it was, from 0"]
    id: Annotated[UUID, "the id that it had; submit again with this `task_id`"]
    queue: Annotated[str, "the task's queue"]
    name: Annotated[str, "the task's name"]
    error: Annotated[TaskqError, "what a submit outside of a pipeline would have raised"]


class PipelineFailed(TaskqError):
    """Submits of a pipeline have failed. `failures` has a FailedSubmit for each, in order. The
    others of its `count` submits are on disk."""

    def __init__(self, failures: list[FailedSubmit], count: int) -> None:
        lines = [f"{len(failures)} of {count} submits in the pipeline failed:"]
        for one in failures[:NAMED_COUNT_MAX]:
            task = f"{one.name or 'a task'} in the queue {one.queue}"
            lines.append(
                f"  submit {one.position} ({task}): {type(one.error).__name__}: {one.error}"
            )
        if len(failures) > NAMED_COUNT_MAX:
            lines.append(f"  and {len(failures) - NAMED_COUNT_MAX} more; see `failures`")
        super().__init__("\n".join(lines))
        self.failures = failures
        self.count = count

    def __reduce__(self) -> tuple[type, tuple[list[FailedSubmit], int]]:
        return type(self), (self.failures, self.count)


class Pipeline:
    """A `with` block in which submits return at once. Made by `App.pipeline` and
    `Client.pipeline`."""

    def __init__(self, core: Sending, seconds: float, *, retry_full: bool) -> None:
        self._new_sender = partial(PipelineSender, core, seconds, retry_full)
        self._sender = self._new_sender()
        self._owner: tuple[int, int] | None = None  # process and thread, while it is open

    @property
    def failures(self) -> list[FailedSubmit]:
        """The submits that have failed so far, in order. Read it if another exception has ended
        the block."""
        return sorted(self._sender.failures)

    def __enter__(self) -> Self:
        if self._owner is not None:
            raise RuntimeError("this pipeline is already open; make a new one for each block")
        if (outer := current_pipeline(self._sender.channel)) is not None:
            outer.wait(outer.is_done)
        self._sender = self._new_sender()
        self._owner = os.getpid(), threading.get_ident()
        _entered.set((weakref.ref(self), *_entered.get()))
        return self

    def __exit__(self, kind: object, error: BaseException | None, trace: object) -> None:
        sender, self._owner = self._sender, None
        _entered.set(tuple(one for one in _entered.get() if one() not in (self, None)))
        if sender.pid != os.getpid():
            return  # the parent sends what was submitted before the fork
        if error is None or isinstance(error, (Exception, *_QUIET_ENDS)):
            try:
                sender.wait(sender.is_done)
            except BaseException as interruption:
                sender.abandon(0.0)
                self._note(interruption)
                raise
        else:
            sender.abandon(GRACE_SECONDS)
        if not sender.failures:
            return
        if error is None or isinstance(error, _QUIET_ENDS):
            sender.fail()
        self._note(error)

    def _note(self, error: BaseException) -> None:
        """Another exception ends the block. Its traceback tells of the failures, too."""
        failures = self.failures
        if failures and not (isinstance(error, PipelineFailed) and error.failures == failures):
            error.add_note(str(PipelineFailed(failures, self._sender.count)))


def current_pipeline(channel: Channel) -> PipelineSender | None:
    """The sender of the innermost pipeline that this thread has open for a client."""
    for entered in _entered.get():
        one = entered()
        if one is None or one._sender.channel is not channel:
            continue
        if one._owner == (os.getpid(), threading.get_ident()):
            return one._sender
    return None


class PipelinedSubmit:
    """A submit whose answer comes later."""

    __slots__ = ("answer", "command", "how", "id", "may_join", "position", "size")

    def __init__(self, command: Submit, position: int, seconds: float, retry_full: bool) -> None:
        assert command.id is not None
        terms = command.terms if type(command) is NewTask else {}
        # Its task's id and whether that is an earlier task, or the error. None until then.
        self.answer: tuple[bytes, bool] | TaskqError | None = None
        self.command: Any = command  # until it is answered
        self.id = command.id
        self.may_join = "unique" in terms
        # Submits share a batch only if this is equal. A node refuses a whole request for a URL that
        # may not be notified.
        self.how = seconds, retry_full, terms.get("notify")
        self.position = position
        self.size = len(command.payload) + sum(map(len, command.headers.values()))

    def is_answered(self) -> bool:
        """Whether it has its `answer`."""
        return self.answer is not None


class PipelineSender:
    """Sends the submits of one `with` block, in the context in which it was made. `seconds` and
    `retry_full` are the block's."""

    def __init__(self, core: Sending, seconds: float, retry_full: bool) -> None:
        self.channel = core.channel
        self.count = 0
        self.failures: list[FailedSubmit] = []
        self.stop_reason = ""  # why nothing more is sent
        self.pid = os.getpid()
        self._core = core
        self._seconds = seconds
        self._retry_full = retry_full
        self._stall = StallTimeout(core.channel.timeout, is_deadline=False)
        self._context = copy_context()
        self._waiting: deque[PipelinedSubmit] = deque()
        self._batch: list[PipelinedSubmit] = []
        self._put_size = self._taken_size = 0
        self._is_awake = False  # the loop will look at `_waiting` by itself
        self._task: asyncio.Task[None] | None = None
        self._changed = asyncio.Event()

    # --- for callers ------------------------------------------------------------------------------

    def put(self, command: Submit, seconds: float | None, retry_full: bool) -> PipelinedSubmit:
        """Takes a submit. Blocks while too many wait. Raises PipelineFailed if nothing more is
        sent."""
        if self.stop_reason:
            self.wait(self.is_done)
            self.fail()
        if not self._has_room():
            self.wait(self._has_room)
        seconds = self._seconds if seconds is None else seconds
        one = PipelinedSubmit(traced(command), self.count, seconds, retry_full or self._retry_full)
        self.count += 1
        self._put_size += one.size
        self._waiting.append(one)
        if not self._is_awake:
            self._is_awake = True
            loop_thread().call_soon(self._start)
        return one

    def _has_room(self) -> bool:
        size = self._put_size - self._taken_size
        count = len(self._waiting)
        return not count or (count < WAITING_COUNT_MAX and size < WAITING_SIZE_MAX)

    def is_done(self) -> bool:
        """Whether every submit has its answer."""
        return not self._waiting and self._task is None

    def fail(self) -> NoReturn:
        """Raises PipelineFailed."""
        failures = sorted(self.failures)
        raise PipelineFailed(failures, self.count) from failures[0].error

    def wait(self, done: Callable[[], bool]) -> None:
        """Blocks until `done()`."""
        if wait := self.wait_for(done):
            loop_thread().run(*wait)

    def wait_for(
        self, done: Callable[[], bool], deadline: float | None = None
    ) -> tuple[Coroutine[Any, Any, None], StallTimeout] | None:
        """What to run on the loop to wait until `done()`. It raises TimeoutError at the `deadline`
        of a wait for a result. None if there is nothing to wait for, as in a forked child."""
        if done() or self.pid != os.getpid():
            return None
        if deadline is None:
            return self._until(done), self._stall
        seconds = max(0.0, deadline - time.monotonic())
        return self._within(seconds, done), StallTimeout(seconds, times_out=True)

    def abandon(self, grace_seconds: float) -> None:
        """Goes on sending for at most so long. Then the submits that are left fail."""
        try:
            loop_thread().run(self._abandon(grace_seconds), StallTimeout(grace_seconds))
        except (ConnectionFailed, OutcomeUnknown):
            pass  # the loop has stalled
        finally:
            self.stop_reason = self.stop_reason or "the pipeline was interrupted"

    # --- on the loop ------------------------------------------------------------------------------

    async def _until(self, done: Callable[[], bool]) -> None:
        self._start()  # `put` may have been interrupted before it could ask for that
        while not done():
            self._changed.clear()
            await self._changed.wait()

    async def _within(self, seconds: float, done: Callable[[], bool]) -> None:
        try:
            async with asyncio.timeout(seconds):
                await self._until(done)
        except TimeoutError:
            raise TimeoutError("no result in time: a pipeline has unanswered submits") from None

    async def _abandon(self, grace_seconds: float) -> None:
        try:
            await self._within(grace_seconds, self.is_done)
        except TimeoutError:
            self.stop_reason = self.stop_reason or "the pipeline was interrupted"
            if self._task is not None:
                self._task.cancel()
            await self._until(self.is_done)

    def _start(self) -> None:
        if self._task is None and self._waiting:
            loop = asyncio.get_running_loop()
            self._task = loop.create_task(self._send_all(), context=self._context)
            self._task.add_done_callback(self._ended)

    async def _send_all(self) -> None:
        while self._waiting and not self.stop_reason:
            self._take_batch()
            self._changed.set()
            await self._send_batch()
            if len(self.failures) >= FAILURE_COUNT_MAX:
                self.stop_reason = f"{len(self.failures)} earlier submits have failed"

    def _ended(self, task: asyncio.Task[None]) -> None:
        error = None if task.cancelled() else task.exception()
        if task.cancelled() or error is not None:
            self.stop_reason = self.stop_reason or f"sending failed: {error!r}"
            unknown = OutcomeUnknown(f"it may have been submitted: {self.stop_reason}")
            for one in self._batch:
                if one.answer is None:
                    self._settle(one, unknown)
        if self.stop_reason:
            unsent = ConnectionFailed(f"not sent: {self.stop_reason}")
            while self._waiting:
                self._settle(self._waiting.popleft(), unsent)
        self._batch, self._task, self._is_awake = [], None, False
        self._start()
        self._changed.set()

    def _take_batch(self) -> None:
        """The next submits that fit into one frame."""
        batch = self._batch = [self._waiting.popleft()]
        while self._waiting and self._waiting[0].how == batch[0].how:
            if len(batch) == BATCH_COUNT_MAX:
                break
            batch.append(self._waiting.popleft())
        count = len(in_frames([one.command for one in batch])[0])
        self._waiting.extendleft(reversed(batch[count:]))
        del batch[count:]
        self._taken_size += sum(one.size for one in batch)

    async def _send_batch(self) -> None:
        """With `retry_full`, the time-out begins again whenever a task has found room."""
        now = asyncio.get_running_loop().time
        seconds, retry_full, _ = self._batch[0].how
        # A refusal is unknown if the answer to an earlier attempt was lost.
        passing = (QueueFull, OutcomeUnknown) if room_seconds(seconds, retry_full) > 0 else ()
        rest: dict[PipelinedSubmit, Any] = dict.fromkeys(self._batch)  # with the last refusal
        deadline = now() + room_seconds(seconds, retry_full)
        left = seconds
        while True:
            commands = [one.command for one in rest]
            answers = await self._request(commands, left)
            if seconds and not passing:  # the run has no time left to wait
                answers = await exceed_caps(self._core, commands, answers, time.monotonic())
            for (one, before), answer in zip(list(rest.items()), answers, strict=True):
                is_doubted = isinstance(before, OutcomeUnknown) and isinstance(answer, TaskqError)
                rest[one] = before if is_doubted else answer
                if not isinstance(answer, passing):
                    self._settle(one, rest.pop(one))
                    deadline = now() + room_seconds(seconds, retry_full)
            if not rest or self.stop_reason:
                break
            pause = max(RETRY_SECONDS, *(getattr(one, "retry_after", 0.0) for one in answers))
            if now() + pause >= deadline:
                await self._exceed_caps(rest)
                break
            self._changed.set()
            await pause_for_room(pause)
            if not retry_full:  # `send_submits` has to know when a run's wait is about to end
                left = min(max(deadline - now(), 0) + 1, seconds)
        for one, refusal in rest.items():
            self._settle(one, refusal)
            self.stop_reason = self.stop_reason or f"an earlier submit has failed: {refusal}"

    async def _exceed_caps(self, refused: dict[PipelinedSubmit, Any]) -> None:
        """Settles and removes those of the refused submits that may exceed their caps now."""
        submits = list(refused)
        commands = [submit.command for submit in submits]
        answers = await exceed_caps(self._core, commands, list(refused.values()), time.monotonic())
        for submit, answer in zip(submits, answers, strict=True):
            if not isinstance(answer, TaskqError):
                self._settle(submit, answer)
                del refused[submit]

    async def _request(self, commands: list[Any], seconds: float) -> list[Any]:
        with sending(commands, self.channel.name) as sent:
            answers = await self._submit(sent.commands, seconds)
            first = answers[0]
            if isinstance(first, InvalidRequest) and all(one is first for one in answers):
                # At feature level 1, a task with terms makes the cluster refuse its whole batch.
                plain = [n for n, one in enumerate(commands) if type(one) is not NewTask]
                if len(plain) < len(commands):
                    again = await self._submit([sent.commands[n] for n in plain], seconds)
                    for n, answer in zip(plain, again, strict=True):
                        answers[n] = answer
            return sent(answers)

    async def _submit(self, commands: list[Any], seconds: float) -> list[Any]:
        try:
            if not seconds:
                send = partial(send_within_caps, self._core)
                return await submit_all(commands, send, self.channel.timeout)
            return await submit_all(commands, partial(send_submits, self._core), seconds)
        except ConnectionFailed as error:  # the client is closed
            return [error] * len(commands)

    def _settle(self, one: PipelinedSubmit, answer: Any) -> None:
        command, one.command = one.command, None
        if not isinstance(answer, TaskqError):
            one.answer = answer[0], one.may_join and answer[1]
            return
        one.answer = error = with_upgrade_hint(answer)
        task_id = UUID(bytes=one.id)
        self.failures.append(
            FailedSubmit(one.position, task_id, command.queue, command.name, error)
        )
        if isinstance(error, _OUTAGES) and not self.stop_reason:
            self.stop_reason = f"an earlier submit has failed: {error}"
