"""Erases the data that users have deleted from this node's files (rule L8 in `cluster/DESIGN.md`).

The state machine counts deletions. When the count has risen, the node *notes* it, together with the
end of its log. `DELAY_SECS` later, a *pass* drops the log up to there, and rewrites the files that
may hold deleted data. Later deletions are noted after the pass, so none waits longer than two such
delays. The note is stored, so a restart does not postpone the pass.
"""

import asyncio
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import Executor
from datetime import UTC, datetime

import structlog

from cluster.replication.core import Core
from cluster.replication.disk_space import DiskSpace
from cluster.storage.errors import DataDamaged, StorageError, Unreadable
from cluster.storage.state.erasure_record import ErasureProgress
from taskq.machine.live.state import load_deletion_count
from taskq.machine.records import keys

log = structlog.get_logger(__name__)

# The time from a note to its pass. A member that is absent for less than this still finds its
# entries in the log. Twice this time leaves eight hours of the promised two days for the passes.
DELAY_SECS = 20 * 3_600.0
# The interval between two checks for work. It is also long enough for all short reads to end.
LOOK_SECS = 60.0
# The pause after a pass that could not finish.
RETRY_SECS = 600.0
_FLUSH_POLL_SECS = 0.01


class _Postponed(Exception):
    """The pass cannot continue now, for the reason in the message."""


class Eraser:
    """Notes deletions and runs the passes, for one open data folder.

    - `wall`: returns the system time in seconds.
    - `run_step`: runs the next blocking step in `executor`, as `Upkeep._run_step` describes.
    - `delete_entries`: deletes the log's dropped entries from its database.
    """

    def __init__(
        self,
        core: Core,
        space: DiskSpace,
        executor: Executor,
        *,
        wall: Callable[[], float],
        run_step: Callable[[Iterator[None]], Awaitable[tuple[bool, float]]],
        delete_entries: Callable[[], Awaitable[None]],
    ) -> None:
        self._core = core
        self._space = space
        self._executor = executor
        self._wall = wall
        self._run_step = run_step
        self._delete_entries = delete_entries

    async def run(self) -> None:
        """Works until it is cancelled. Raises `StorageError` if the folder must be reopened."""
        core = self._core
        while True:
            await asyncio.sleep(LOOK_SECS)
            try:
                await self._look()
            except (_Postponed, StorageError, OSError) as error:
                if isinstance(error, StorageError) and (core.state.failed or core.log.failed):
                    raise
                if isinstance(error, DataDamaged | Unreadable):
                    core.on_damage(error)
                log.warning(
                    "deleted data could not be erased from the data folder yet. This will be"
                    " retried in ten minutes",
                    reason=str(error),
                )
                await asyncio.sleep(RETRY_SECS)

    async def _look(self) -> None:
        """Notes new deletions, or runs the pass if it is due."""
        core = self._core
        journal = core.raft.journal
        # A received state must stay unwritten until the log continues from it (rule A12).
        is_log_rebased = journal.synced_index >= core.state.index
        if not core.applier.machine.state.deletion_count or not is_log_rebased:
            return
        progress = await self._call(core.state.read_erasure_progress)
        if not progress.is_pending:
            await self._note_deletions(progress.erased_count)
        elif progress.noted_index > journal.last_index:  # A new leader has truncated the log.
            await self._store(progress._replace(noted_index=journal.last_index))
        elif self._is_due(progress):
            await self._erase(progress)

    def _is_due(self, progress: ErasureProgress) -> bool:
        """Returns whether the delay is over. A clock that was set back before the note ends it."""
        return not 0 <= self._wall() - progress.noted_wall_ms / 1000 < DELAY_SECS

    async def _note_deletions(self, erased_count: int) -> None:
        core = self._core
        # Use the state on disk, whose entries are all in the synced log.
        count = load_deletion_count(await self._call(lambda: core.state.get(keys.DELETIONS)))
        if count != erased_count:
            # A file is deleted only as a whole, so it must not get any entry that has to stay.
            core.log.end_entry_file()
            index = core.raft.journal.last_index
            await self._store(ErasureProgress(erased_count, count, index, int(self._wall() * 1000)))

    async def _erase(self, progress: ErasureProgress) -> None:
        """Runs a pass. The state is first, because a state in tables needs no older entries."""
        loop = asyncio.get_running_loop()
        began = loop.time()
        self._check_log_can_drop(progress.noted_index)
        self._check_files_can_go()
        await self._rewrite_state(progress)
        await self._rewrite_log(progress.noted_index)
        rewrite_secs = loop.time() - began
        await self._delete_replaced_files()
        await self._store(progress._replace(erased_count=progress.noted_count))
        noted_at = datetime.fromtimestamp(progress.noted_wall_ms // 1000, UTC)
        log.info(
            "deleted data was erased from the data folder",
            deleted_before=noted_at.isoformat(),
            secs=round(rewrite_secs, 1),
        )

    async def _rewrite_state(self, progress: ErasureProgress) -> None:
        state = self._core.state
        free = self._space.free
        await self._run(state.reclaimer.erasure_steps(free, self._space.reserve_bytes))
        await self._call(lambda: state.compactor.flush(free))
        await self._store(progress)  # `erasure_steps` needs a batch after the flush
        await self._run(state.compactor.erasure_steps(free, self._space.reserve_bytes))

    async def _rewrite_log(self, last_dropped_index: int) -> None:
        core = self._core
        journal = core.raft.journal
        free = self._space.free
        await self._call(lambda: core.log.compactor.flush(free))
        self._check_log_can_drop(last_dropped_index)
        journal.drop_below(last_dropped_index + 1)
        journal.delete_dropped()  # `erasure_steps` needs a batch, even if nothing was dropped
        mark = journal.mark
        core.driver.wake()
        while journal.flushed_mark < mark:  # noqa: ASYNC110  # the journal reports no flush
            await asyncio.sleep(_FLUSH_POLL_SECS)
        await self._delete_entries()
        await self._run(core.log.compactor.erasure_steps(free, self._space.reserve_bytes))

    async def _delete_replaced_files(self) -> None:
        """Deletes the old tables and volumes that readers have kept on disk during the pass."""
        core = self._core
        free = self._space.free
        await asyncio.sleep(LOOK_SECS)
        self._check_files_can_go()
        await self._run(core.state.reclaimer.deletion_steps(free))
        await self._call(lambda: core.state.compactor.flush(free))
        await self._call(lambda: core.log.compactor.flush(free))

    def _check_log_can_drop(self, index: int) -> None:
        if not self._core.may_drop_entry(index):
            raise _Postponed(
                "its log entries are still needed, because this node or a connected member is"
                " behind, or the cluster has no leader"
            )

    def _check_files_can_go(self) -> None:
        if self._space.is_full():
            raise _Postponed("the free disk space is below the reserve")
        if self._core.state.has_open_export():
            raise _Postponed("a backup or a snapshot is reading the state")

    async def _run(self, steps: Iterator[None]) -> None:
        while True:
            is_done, _secs = await self._run_step(steps)
            if is_done:
                return
            self._check_files_can_go()

    async def _store(self, progress: ErasureProgress) -> None:
        await self._call(lambda: self._core.state.write_erasure_progress(progress))

    async def _call[Result](self, function: Callable[[], Result]) -> Result:
        return await asyncio.get_running_loop().run_in_executor(self._executor, function)
