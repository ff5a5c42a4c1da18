"""Opens the state on disk to be read for a backup, while the node goes on.

Reads run one after the other in an executor of their own, with a pause after each, as for a
snapshot: the loop and the disk's threads share the interpreter with them. An open state ends with
the core that it belongs to, such as after a disk failure or a received state.
"""

from __future__ import annotations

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
from cluster.storage.errors import DataDamaged, StorageError
from taskq.errors import ErrorCode, Refusal, refuse

# How often the index of the state on disk is checked. The state is written about once a second.
# Seconds.
LOOK_SECS = 0.05
RETRY_AFTER_MS = 1_000
# The first entries only found the cluster: before this index there is nothing to back up.
INDEX_MIN = 2


class Export:
    """A state that is open to be read. It includes the entries up to `index`. `size`: about how
    many bytes it has."""

    def __init__(self, state: AccountedExport, size: int) -> None:
        self.index, self.terms, self.digest = state.index, state.terms, state.digest
        self.size = size
        self.state = state
        self.free_at = 0.0  # the next read may begin at this loop time


class Exports:
    """The states that are open for backups.

    It is made and used on one loop. `core()`: the open core, or None. `on_damage(error)`: the data
    on disk is damaged.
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
        """Opens the state as soon as the state on disk includes entry `least_index`. If that is not
        so at `deadline` (loop time), it refuses."""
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
            self._later(LOOK_SECS, partial(self.begin, least_index, deadline, done))

    def read(self, export: Export, done: Callable[[bytes | Refusal], None]) -> None:
        """The next chunk, empty at the end. A pause follows each read, in proportion to its
        time."""
        rest = export.free_at - self._loop.time()
        if rest > 0:
            self._later(rest, partial(self.read, export, done))
            return
        thread_secs = self._environment.thread_secs

        def work() -> tuple[bytes, float]:
            began = thread_secs()
            return export.state.read(CHUNK_SIZE), thread_secs() - began

        def rested(outcome: tuple[bytes, float]) -> bytes:
            data, secs = outcome
            export.free_at = self._loop.time() + REST * secs
            return data

        self._run(work, rested, done)

    def end(self, export: Export) -> None:
        """Closes the state, after the present read."""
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

    def _later(self, secs: float, what: Callable[[], None]) -> None:
        def ring() -> None:
            self._timers.discard(timer)
            what()

        timer = self._loop.call_later(secs, ring)
        self._timers.add(timer)

    def _run(
        self, work: Callable[[], Any], convert: Callable[[Any], Any], done: Callable[[Any], None]
    ) -> None:
        if self._stopped:
            done(_unavailable("the node is stopping"))
            return
        if self._executor is None:
            self._executor = self._environment.executor("backup")
        call = self._loop.run_in_executor(self._executor, work)
        self._calls.add(call)
        call.add_done_callback(partial(self._called, convert, done))

    def _called(
        self,
        convert: Callable[[Any], Any],
        done: Callable[[Any], None],
        call: asyncio.Future[Any],
    ) -> None:
        self._calls.discard(call)
        if call.cancelled():
            return
        error = call.exception()
        if error is None:
            done(convert(call.result()))
            return
        done(_unavailable(f"the state is no longer readable: {error}"))
        if isinstance(error, DataDamaged) or not isinstance(error, StorageError):
            self._on_damage(error)


def _unavailable(text: str) -> Refusal:
    return refuse(ErrorCode.UNAVAILABLE, text, RETRY_AFTER_MS)
