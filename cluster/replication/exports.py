"""Reads the state on disk for a backup, while the node keeps running.

The *state* is the database of tasks and queues that results from applying the Raft log. An *export*
is a read-only view of the state at one log index.

Reads run one at a time in their own executor. Each read is followed by a pause, because it competes
with the rest of the node for the interpreter lock. An export becomes unreadable when the node
reopens its data folder, for example after a disk failure.
"""

import asyncio
from collections.abc import Callable
from concurrent.futures import Executor
from functools import partial
from typing import Any

from cluster.replication.core import Core
from cluster.replication.links.environment import Environment
from cluster.replication.snapshots.accounted import AccountedExport
from cluster.replication.snapshots.sender import REST
from cluster.replication.snapshots.window import CHUNK_SIZE
from cluster.storage.errors import DataDamaged, StorageError, Unreadable
from taskq.errors import ErrorCode, Refusal, refuse

# The polling interval while waiting for the state to be written, which happens about once a second.
POLL_SECS = 0.05
RETRY_AFTER_MS = 1_000
# Entry 1 is a no-op that starts every log, so there is nothing to back up before this index.
INDEX_MIN = 2


class Export:
    """A state that is open for reading.

    It includes the log entries up to `index`. `size` is its approximate size in bytes.
    """

    def __init__(self, state: AccountedExport, size: int) -> None:
        self.index = state.index
        self.terms = state.terms  # the terms of the entries `index - 1` and `index`
        self.digest = state.digest  # the checksum with which nodes compare their states
        self.size = size
        self.state = state
        self.next_read_at = 0.0  # the next read may begin at this loop time


class Exports:
    """Opens, reads and closes exports. It must be created and used on one event loop.

    - `core`: returns the objects of the open data folder, or None while the folder is closed.
    - `on_damage`: called with the error if the data on disk is damaged or unreadable.
    """

    def __init__(
        self,
        core: Callable[[], Core | None],
        environment: Environment,
        on_damage: Callable[[BaseException], None],
    ) -> None:
        self._core = core
        self._environment = environment
        self._executor: Executor | None = None
        self._on_damage = on_damage
        self._loop = asyncio.get_running_loop()
        self._calls: set[asyncio.Future[Any]] = set()
        self._timers: set[asyncio.TimerHandle] = set()
        self._stopped = False

    def begin(
        self, least_index: int, deadline: float, done: Callable[[Export | Refusal], None]
    ) -> None:
        """Opens an export as soon as the state on disk includes the entry `least_index`.

        Calls `done` with the export. Calls `done` with a `Refusal` instead if the state is
        unreadable, or still lacks that entry at `deadline` (in loop time).
        """
        core = self._core()
        if self._stopped or core is None or core.driver.stopped:
            done(_unavailable("the state of this node cannot be read now"))
            return
        index = core.state.index
        if index >= max(least_index, INDEX_MIN):
            size = core.state.size()
            self._run(core.export, lambda state: Export(state, size), done)
        elif self._loop.time() >= deadline:
            text = (
                f"this node has written up to entry {index}, and the backup requires {least_index}"
            )
            done(_unavailable(text))
        else:
            self._call_later(POLL_SECS, partial(self.begin, least_index, deadline, done))

    def read(self, export: Export, done: Callable[[bytes | Refusal], None]) -> None:
        """Calls `done` with the next chunk, which is empty at the end of the export.

        The pause before the next read is proportional to the processor time of this read.
        """
        pause_secs = export.next_read_at - self._loop.time()
        if pause_secs > 0:
            self._call_later(pause_secs, partial(self.read, export, done))
            return
        thread_secs = self._environment.thread_secs

        def work() -> tuple[bytes, float]:
            began = thread_secs()
            return export.state.read(CHUNK_SIZE), thread_secs() - began

        def start_pause(outcome: tuple[bytes, float]) -> bytes:
            data, secs = outcome
            # The pause is `REST` times as long as the read's processor time.
            export.next_read_at = self._loop.time() + REST * secs
            return data

        self._run(work, start_pause, done)

    def end(self, export: Export) -> None:
        """Closes the export once the current read has finished."""
        self._run(export.state.close, lambda _: None, lambda _: None)

    async def stop(self) -> None:
        """Waits until nothing reads the state any more."""
        self._stopped = True
        for timer in self._timers:
            timer.cancel()
        while self._calls:
            await asyncio.wait(self._calls)
        if self._executor is not None:
            self._executor.shutdown(wait=True)

    # --- the executor -----------------------------------------------------------------------------

    def _call_later(self, secs: float, callback: Callable[[], None]) -> None:
        """Runs `callback` after `secs`, unless `stop` is called first."""

        def on_timer() -> None:
            self._timers.discard(timer)
            callback()

        timer = self._loop.call_later(secs, on_timer)
        self._timers.add(timer)

    def _run[Result, Converted](
        self,
        work: Callable[[], Result],
        convert: Callable[[Result], Converted],
        done: Callable[[Converted | Refusal], None],
    ) -> None:
        """Runs `work` in the executor, then calls `done` with `convert(result)` or a `Refusal`."""
        if self._stopped:
            done(_unavailable("the node is stopping"))
            return
        if self._executor is None:
            self._executor = self._environment.executor("backup")
        call = self._loop.run_in_executor(self._executor, work)
        self._calls.add(call)
        call.add_done_callback(partial(self._on_call_done, convert, done))

    def _on_call_done[Result, Converted](
        self,
        convert: Callable[[Result], Converted],
        done: Callable[[Converted | Refusal], None],
        call: asyncio.Future[Result],
    ) -> None:
        """Delivers the result or the error of a call that `_run` has started."""
        self._calls.discard(call)
        if call.cancelled():
            return
        error = call.exception()
        if error is None:
            done(convert(call.result()))
            return
        done(_unavailable(f"the state is no longer readable: {error}"))
        # Report bad reads and unexpected errors. Other storage errors only fail this call.
        if isinstance(error, DataDamaged | Unreadable) or not isinstance(error, StorageError):
            self._on_damage(error)


def _unavailable(text: str) -> Refusal:
    return refuse(ErrorCode.UNAVAILABLE, text, RETRY_AFTER_MS)
