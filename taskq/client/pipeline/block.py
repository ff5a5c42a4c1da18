"""The `with` block of a pipeline, and which pipeline a caller is in."""

from __future__ import annotations

import os
import threading
import weakref
from contextvars import ContextVar
from typing import TYPE_CHECKING, NoReturn, Self

from taskq.client.network.channel import Channel
from taskq.client.pipeline.sender import FailedSubmit, Pipelined, Sender
from taskq.errors import TaskqError
from taskq.messages.flow import Submit
from taskq.telemetry.points import traced

if TYPE_CHECKING:
    from taskq.client.asynchronous import AsyncClient

# After Ctrl-C in the block, the submits before it are still sent for so long.
GRACE_SECONDS = 2.0
# The message of an error names so many submits.
NAMED_COUNT_MAX = 3
# These end a block like its last line. They show no traceback that could tell of failures.
_QUIET_ENDS = (SystemExit, GeneratorExit)

# The innermost comes first. A copy of the context may outlive them, or move to another thread.
# Weak: a signal handler's exception can skip `__exit__`, and the block must not stay open for ever.
_entered: ContextVar[tuple[weakref.ref[Pipeline], ...]] = ContextVar("taskq_pipelines", default=())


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

    def __init__(self, core: AsyncClient, seconds: float, *, retry_full: bool) -> None:
        self._core = core
        self._seconds = seconds
        self._retry_full = retry_full
        self._sender = Sender(core)
        self._owner: tuple[int, int] | None = None  # process and thread, while it is open

    @property
    def failures(self) -> list[FailedSubmit]:
        """The submits that have failed so far, in order. Read it if another exception has ended
        the block."""
        return sorted(self._sender.failures)

    def __enter__(self) -> Self:
        if self._owner is not None:
            raise RuntimeError("this pipeline is already open; make a new one for each block")
        wait_for_pipeline(self._core.channel)
        self._sender = Sender(self._core)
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
            self._fail()
        self._note(error)

    def _put(self, command: Submit, seconds: float | None, retry_full: bool) -> Pipelined:
        sender = self._sender
        if sender.stop_reason:
            sender.wait(sender.is_done)
            self._fail()
        seconds = self._seconds if seconds is None else seconds
        return sender.put(traced(command), seconds, retry_full or self._retry_full)

    def _fail(self) -> NoReturn:
        failures = self.failures
        raise PipelineFailed(failures, self._sender.count) from failures[0].error

    def _note(self, error: BaseException) -> None:
        """Another exception ends the block. Its traceback tells of the failures, too."""
        failures = self.failures
        if failures and not (isinstance(error, PipelineFailed) and error.failures == failures):
            error.add_note(str(PipelineFailed(failures, self._sender.count)))


def current_pipeline(channel: Channel) -> Pipeline | None:
    """The innermost pipeline that this thread has open for a client."""
    for entered in _entered.get():
        one = entered()
        if one is None or one._core.channel is not channel:
            continue
        if one._owner == (os.getpid(), threading.get_ident()):
            return one
    return None


def wait_for_pipeline(channel: Channel, deadline: float | None = None) -> None:
    """For any other call of a client: it must not overtake the submits before it. `deadline`: see
    `Sender.wait`."""
    if (pipeline := current_pipeline(channel)) is not None:
        pipeline._sender.wait(pipeline._sender.is_done, deadline)


async def wait_for_pipeline_async(channel: Channel) -> None:
    """The same for a caller on an event loop."""
    if (pipeline := current_pipeline(channel)) is not None:
        await pipeline._sender.wait_async(pipeline._sender.is_done)
