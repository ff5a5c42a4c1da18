"""Opens the node's data folder, and reopens it after a failure.

Damaged data is *set aside*: it is no longer used, and the other members send a replacement.

| Event                            | Reaction                                                   |
|----------------------------------|------------------------------------------------------------|
| A write fails.                   | The folder is reopened until writes succeed.               |
| A read of the state fails.       | The node repeats the read, and serves once it succeeds.    |
|                                  | Until then a member uses only its log.                     |
| A read of the log fails.         | The folder is reopened until it can be read.               |
| The folder is gone.              | A member retries until it is back. A single broker exits.  |
| Data is damaged.                 | A member sets the data aside once no peer depends on it.   |
|                                  | A single broker exits.                                     |
| A newer disk has replaced this.  | A member sets the data aside once no peer depends on it.   |
| A snapshot has arrived.          | The folder is reopened with the snapshot as its state.     |
| The state differs from peers'.   | The log and the state are set aside, and the node exits.   |
| Any other error occurs.          | The node exits.                                            |

An error of the device is not damage until it has lasted very long, and a bad read is repeated
before its data is set aside (`folder/rereader.py`). See rules L2, L6, A8, A11 and A14 in
`cluster/DESIGN.md`.
"""

import asyncio
from collections.abc import Awaitable, Callable

import structlog

from cluster.replication.core import Core, DiskPolicy, Hooks
from cluster.replication.folder.damage import DeferredDamage
from cluster.replication.folder.opener import CoreOpener
from cluster.replication.folder.rereader import Rereader
from cluster.replication.folder.retries import DiskRetries
from cluster.replication.links.build import OtherVersionNeeded
from cluster.replication.links.environment import Environment
from cluster.replication.links.note import Outside
from cluster.replication.membership import Membership
from cluster.replication.raft.leading import StateDiverged
from cluster.replication.upkeep import Upkeep
from cluster.storage.directory import DataDirectory
from cluster.storage.errors import DataDamaged, FolderGone, StorageError, StorageFailed, Unreadable
from cluster.storage.log.log_store import LogStore
from cluster.storage.state.state_store import StateStore
from taskq.membership.condition import Condition

log = structlog.get_logger(__name__)

# How many attempts `_open` makes: a first attempt, a retry for a damaged state, and a retry for a
# damaged log.
OPENINGS = 3


class Keeper:
    """Opens and closes the core, and decides whether the node can continue after a failure.

    - `upkeep`: creates the background maintenance for a core.
    - `on_open`: called with each new core, just before it starts.
    - `on_start_failed`: called with each error of the core. It returns true if `Replica.start` is
      still waiting and will raise the error itself.
    """

    def __init__(
        self,
        directory: DataDirectory,
        policy: DiskPolicy,
        environment: Environment,
        upkeep: Callable[[Core], Upkeep],
        *,
        on_open: Callable[[Core], None],
        on_leadership: Callable[[bool], None],
        on_leader: Callable[[str], None],
        on_start_failed: Callable[[BaseException], bool],
    ) -> None:
        self._directory = directory
        self._upkeep_of = upkeep
        self._on_open = on_open
        self._on_start_failed = on_start_failed
        hooks = Hooks(self.failed, self.found, on_leadership, on_leader)
        self._opener = CoreOpener(directory, policy, environment, hooks)
        self._damage = DeferredDamage()
        self._rereader = Rereader(environment)
        self.retries = DiskRetries(self._retry_failed)

        # Background work. Each attribute is None until that work is started.
        self._upkeep: asyncio.Task[None] | None = None
        self._reopening: asyncio.Task[None] | None = None
        self._closing: asyncio.Task[None] | None = None
        self._looking: asyncio.Task[None] | None = None
        self._stopping = False

        self.membership: Membership | None = None  # None for a single broker; set before `open`
        self.core: Core | None = None  # None while the folder is closed
        self.fatal: BaseException | None = None  # the error that makes the node exit
        # (condition code, description) while the folder is closed for a reason other than a
        # failure, such as installing a snapshot.
        self.routine: tuple[str, str] | None = None
        self.stopped = asyncio.Event()  # set together with `fatal`
        self.reopened = 0  # how often the folder was reopened

    async def open(self) -> None:
        """Opens the folder at the node's start, and waits while the disk's error may pass."""
        await self.retries.until_done(self._open, is_start=True)

    async def _open(self) -> None:
        """Opens the folder and builds the core.

        If a member finds damaged data, it tries again without that data. Other storage errors are
        raised.
        """
        await self._read_again()
        if self.membership is None and self._rereader.error is not None:
            # A single broker stays closed. Each claim of an unreadable task would cost an attempt.
            raise self._rereader.verdict() or self._rereader.error
        for openings_left in reversed(range(OPENINGS)):
            try:
                stores = await self._opener.open_stores(self.membership)
                self._start_core(stores)
                return
            except DataDamaged as damage:
                self._prepare_retry(damage, openings_left)

    def _prepare_retry(self, damage: DataDamaged, openings_left: int) -> None:
        """Prepares another attempt to open the folder, or raises `damage` if none is possible."""
        if self.membership is None or not openings_left:
            raise damage
        if self._is_in_state(damage) and self._damage.reads_state:
            # It is not known yet whether the other members can do without this node, so continue
            # with the log only. The periodic check in `look` sets the state aside later.
            log.error(
                "the state on disk is damaged. This node keeps voting until the other members can"
                " replace the state. Recovery is automatic; check the disk",
                error=str(damage),
            )
            self._use_log_only(damage)
            return
        log.error(
            "data on disk is damaged. It was set aside, and the other members will replace it."
            " Recovery is automatic; check the disk",
            error=str(damage),
        )
        self._set_aside(damage)

    def _set_aside(self, damage: DataDamaged) -> None:
        directory = self._directory
        if self._is_in_state(damage):
            directory.mark_state_lost()
        else:
            directory.mark_log_lost()

    def _start_core(self, stores: tuple[LogStore, StateStore]) -> None:
        """Builds a core on the open stores, and starts its driver and its maintenance."""
        membership = self.membership
        try:
            core = self._opener.build_core(stores, membership, applies=self._damage.reads_state)
        except Unreadable as error:
            self._opener.note_log_synced()  # nothing was acknowledged since the opening
            if self._damage.reads_state:
                self._follow_unreadable(error)
            raise
        self.core = core
        self._on_open(core)
        if membership is not None:
            membership.attach(core)
        core.driver.start()
        self._upkeep = asyncio.create_task(self._upkeep_of(core).run())
        self._upkeep.add_done_callback(self._upkeep_ended)

    def open_when_formed(self) -> None:
        """Starts opening the folder. Called when the cluster has been founded."""
        if not self._stopping:  # otherwise the folder is opened at the next start
            self.routine = Outside.FOUNDING, "is opening its data folder"
            self._reopening = asyncio.create_task(self._open_formed())

    async def _open_formed(self) -> None:
        try:
            await self._open()
        except Exception as error:  # noqa: BLE001  # no caller could handle it
            self._reopening = None
            self.routine = None
            self.failed(error)
        else:
            self._reopening = None
            self.routine = None

    async def stop(self) -> None:
        """Flushes the log, writes the state and closes the databases."""
        self._stopping = True
        self.routine = Condition.STOPPING, "is stopping"
        for task in (self._looking, self._reopening, self._upkeep):
            if task is not None:
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)
        await self._opener.close_abandoned()
        await self._close()

    async def _close(self) -> None:
        """Closes the core, or waits for a close that is already in progress.

        The work runs in its own task, so that it finishes even if `stop` cancels a reopening.
        """
        if self.core is None:
            return
        if self._closing is None:
            self._closing = asyncio.create_task(self.core.close())
        await asyncio.wait([self._closing])
        core = self.core
        closing = self._closing
        self._closing = None
        self.core = None
        closing.result()  # raises if closing has failed
        self._opener.note_closed(core)

    # --- failure ----------------------------------------------------------------------------------

    def fail(self, error: BaseException) -> None:
        """Stops the driver because of a disk error. The driver then calls `failed`."""
        if self.core is not None:
            self.core.driver.fail(error)  # prevents further writes over damaged data

    def _upkeep_ended(self, task: asyncio.Task[None]) -> None:
        error = None if task.cancelled() else task.exception()
        if error is not None:
            self.fail(error)

    def failed(self, error: BaseException) -> None:
        """Reacts to an error as the table in the module's docstring describes."""
        if self._stopping and isinstance(error, OtherVersionNeeded):
            # The node is already stopping. Each status message from a peer raises this error again.
            return
        if self._stopping:
            log.error("the disk failed while the node stopped", error=str(error))
        elif not _may_pass(error) and self._on_start_failed(error):
            return
        elif isinstance(error, Unreadable):
            log.error(
                "a read from the disk failed. The node serves no clients until it can read the"
                " data again. Check the disk",
                error=str(error),
            )
            self._open_again(lambda: self._reopen_unreadable(error))
        elif isinstance(error, StorageFailed):
            log.error(
                "a write to the disk failed. The node reopens its data folder until writes"
                " succeed. Check free space and the disk",
                error=str(error),
            )
            self._open_again(self._open_after_pause)
        elif isinstance(error, DataDamaged) and self._is_in_state(error) and self._is_needed(error):
            log.error(
                "the state on disk is damaged, and the other members still need this node's log."
                " It votes but serves no clients. Restart the missing members",
                error=str(error),
            )
            self._open_again(lambda: self._reopen_log_only(error))
        elif isinstance(error, DataDamaged) and self.membership is not None:
            log.error(
                "data on disk is damaged. It is being set aside, and the other members will"
                " replace it. Recovery is automatic; check the disk",
                error=str(error),
            )
            self._open_again(lambda: self._reopen_without_damage(error))
        elif isinstance(error, StateDiverged):
            log.critical(
                "the state of this node differs from that of the other members. The node stops."
                " Restart it: the other members will replace its data. Check memory and disk",
                error=str(error),
            )
            self._open_again(lambda: self._give_up(error))
        else:
            self._exit_node(error)

    # --- damage that has to wait ------------------------------------------------------------------

    def found(self, error: BaseException) -> None:
        """Handles damaged or unreadable data that a background task has found.

        After damage, a single broker exits. A member keeps the data while the other members need
        it. Without the data the member could not vote, and the only copy of some entries might be
        lost.
        """
        if isinstance(error, Unreadable):
            # The task has reported the error. Only a member's state can be replaced if it lasts.
            is_replaceable = self.membership is not None and self._is_in_state(error)
            if is_replaceable and self._damage.error is None:
                self._damage.error = error.as_damage()
                self._rereader.follow(error)
        elif not isinstance(error, DataDamaged) or not self._is_needed(error):
            self.fail(error)
        elif self._damage.error is None:
            self._damage.defer(error)
            self._rereader.follow(error)

    def look(self) -> None:
        """Checks on the bad read that this member runs with, if there is one.

        Called twice a second.
        """
        core = self.core
        if self._damage.error is None or core is None or not self._is_running(core):
            return
        if self._looking is None or self._looking.done():
            self._looking = asyncio.create_task(self._look_again(core))

    def _is_running(self, core: Core) -> bool:
        return not core.driver.stopped and self._reopening is None and not self._stopping

    async def _look_again(self, core: Core) -> None:
        """Repeats the bad read, and gives up its data if the other members can do without it.

        Until then, a leader tries to transfer its leadership. Unreadable data is given up in two
        steps: the member stops using it, and much later sets it aside. Members with the same error
        therefore see that none of them is healthy.
        """
        has_passed = await self._rereader.has_passed()
        error = self._rereader.error
        if error is None or not self._is_running(core):
            return
        assert self.membership is not None
        if has_passed:
            self._forget_bad_read()
            if not core.raft.applies:
                self._open_again(self._open_at_once)
        elif isinstance(error, DataDamaged) and not self._is_needed(error):
            core.driver.fail(error)  # leads to `failed`, which sets the data aside
        elif isinstance(error, DataDamaged) or not self.membership.others_suffice():
            self._damage.mark(core)
        elif core.raft.applies:
            core.driver.fail(error)
        elif verdict := self._rereader.verdict():
            core.driver.fail(verdict)

    def _is_needed(self, damage: DataDamaged) -> bool:
        """Returns whether the other members may need the data that would be set aside.

        The result is false in each of these cases:

        - The other members have a majority without this node.
        - This node has already lost its vote.
        - Only the state is damaged, and it can be rebuilt from the log.
        """
        core = self.core
        membership = self.membership
        # `raft.loss` is nonzero if this node has no vote.
        if core is None or membership is None or core.raft.loss or membership.others_suffice():
            return False
        # The state can be rebuilt if the log still starts at its very first entry.
        can_be_rebuilt = self._is_in_state(damage) and core.raft.journal.first_index <= 1
        return not can_be_rebuilt

    def _is_in_state(self, error: DataDamaged | Unreadable) -> bool:
        """Returns whether the error concerns the state rather than the log."""
        return self._directory.state in (error.path, *error.path.parents)

    async def _reopen_log_only(self, damage: DataDamaged) -> None:
        """Reopens the folder, but uses only its log."""
        self._use_log_only(damage)
        await self._open_after_pause()

    async def _reopen_unreadable(self, error: Unreadable) -> None:
        """Reopens the folder, in full if the read succeeds by then."""
        self._follow_unreadable(error)
        await self._open_after_pause()

    def _follow_unreadable(self, error: Unreadable) -> None:
        """Keeps the next openings from using data that cannot be read."""
        if self.membership is None:
            self._rereader.follow(error)
        elif self._is_in_state(error):  # an unreadable log fails the opening, which reads all of it
            self._damage.use_log_only(error.as_damage())
            self._rereader.follow(error)

    def _use_log_only(self, damage: DataDamaged) -> None:
        self._damage.use_log_only(damage)
        self._rereader.follow(damage)

    async def _read_again(self) -> None:
        """Repeats the bad read, if there was one, and forgets it if its error has passed."""
        if await self._rereader.has_passed():
            self._forget_bad_read()

    def _forget_bad_read(self) -> None:
        self._damage.clear()
        self._rereader.error = None

    def _exit_node(self, error: BaseException) -> None:
        """Logs the first fatal error, and signals that the node must exit."""
        if self.fatal is not None:
            return  # an earlier error is already stopping the node
        trace = None if isinstance(error, OtherVersionNeeded | StorageError) else error
        log.critical("the node stops because of a fatal error", error=str(error), exc_info=trace)
        self.fatal = error
        self.stopped.set()

    def _open_again(self, rebuild: Callable[[], Awaitable[None]]) -> None:
        """Runs `_reopen` in the background, unless the folder is already being reopened."""
        if self._reopening is None:
            self._reopening = asyncio.create_task(self._reopen(rebuild))

    async def _reopen(self, rebuild: Callable[[], Awaitable[None]]) -> None:
        """Closes the core, and then calls `rebuild` to open the folder again."""
        try:
            if self.membership is not None:
                self.membership.detach()  # nothing is received for a core that is being closed
            if self._upkeep is not None:
                self._upkeep.cancel()
                await asyncio.gather(self._upkeep, return_exceptions=True)
            await self._close()
            self._report_condition()
            await rebuild()
            self.reopened += 1
            self._report_condition()
            write_log = log.warning if self.routine is None else log.info
            write_log("the data folder was reopened", index=self._applied_index())
        except Exception as error:  # noqa: BLE001  # any error is logged and ends the node
            if not self._on_start_failed(error):
                self._exit_node(error)
        finally:
            self._reopening = None
            if not self._stopping:
                self.routine = None

    def _report_condition(self) -> None:
        """Sends this node's current condition to the other nodes."""
        if self.membership is not None:
            self.membership.links.notes.tell()

    def _applied_index(self) -> int:
        return 0 if self.core is None else self.core.raft.applied_index

    async def _open_after_pause(self) -> None:
        """Pauses, and then tries to open the folder until that succeeds."""
        await self.retries.pause_before_reopening()
        await self._open_at_once()

    async def _open_at_once(self) -> None:
        """Tries to open the folder until that succeeds."""
        await self._forget_transfer()
        await self.retries.until_done(self._open)
        self.retries.note_reopened()

    def _retry_failed(self, error: StorageFailed) -> None:
        """Records that the folder is now closed because of a failure, and may end the retries.

        A single broker does not retry after `FolderGone`, because no other node has its data.
        """
        self.routine = None
        if isinstance(error, FolderGone) and self.membership is None:
            raise error

    async def _forget_transfer(self) -> None:
        """Abandons any snapshot that is being received, before the folder is reopened."""
        if self.membership is not None:
            await self.membership.receiver.reset()

    async def _reopen_without_damage(self, damage: DataDamaged) -> None:
        """Sets the damaged store aside if another read confirms that, and reopens the folder."""
        await self._forget_transfer()
        self._rereader.follow(damage)
        if not await self._rereader.has_passed():
            await self.retries.until_done(lambda: self._set_aside(damage))
        self._forget_bad_read()
        await self._open_after_pause()

    async def _give_up(self, error: StateDiverged) -> None:
        """Sets the log and the state aside because the state has diverged, and raises `error`.

        The log is included because an entry may have been damaged before it was written (rule A14).
        The other members replace both at the next start. The node exits so that an operator
        notices, and so that a recurring fault cannot cause an endless loop.
        """
        await self._forget_transfer()
        await self.retries.until_done(self._directory.mark_log_lost)
        await self.retries.until_done(self._directory.mark_state_lost)
        raise error

    # --- an older disk ----------------------------------------------------------------------------

    def replace_older_disk(self) -> None:
        """Sets the data aside if a newer disk has replaced this one. Called twice a second.

        Unless the other members have a majority, the data stays in place for a recovery (rule A10).
        """
        core = self.core
        membership = self.membership
        if core is None or membership is None or not self._is_running(core):
            return
        if core.raft.is_superseded and membership.others_suffice():
            self._open_again(self._reopen_without_older_disk)

    async def _reopen_without_older_disk(self) -> None:
        self._forget_bad_read()
        await self._forget_transfer()
        await self.retries.until_done(self._set_older_disk_aside)
        await self.retries.until_done(self._open)

    def _set_older_disk_aside(self) -> None:
        kept = self._directory.set_disk_aside()
        log.error(
            "this node was started with an older disk. Its data was set aside, and the other"
            " members will replace it. Check that the node always gets the same data folder",
            kept=str(kept),
        )

    # --- installing a snapshot --------------------------------------------------------------------

    def take_state(self, index: int) -> None:
        """Installs the snapshot that has just been received, if it is newer than the state."""
        assert self.membership is not None
        if self._reopening is not None or self._stopping:
            return  # the snapshot is found when the folder is next opened
        if self.core is not None and index <= self.core.raft.applied_index:
            self.membership.receiver.dismiss()
        else:
            self.routine = Condition.RECEIVING, "is installing the state that it was given"
            self._open_again(self._install_snapshot)

    async def _install_snapshot(self) -> None:
        """Opens the folder, which replaces the state with the received snapshot."""
        assert self.membership is not None
        self._forget_bad_read()
        await self.retries.until_done(self._open)
        self.membership.receiver.installed()


def _may_pass(error: BaseException) -> bool:
    return isinstance(error, StorageFailed) and error.may_pass
