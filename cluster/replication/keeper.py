"""Keeps the node's core open: builds it from the data folder, and builds it again after a failure.

closed --open--> core --a write failed--> closed, opened again until the disk takes writes (L2, L6)
                      --the folder is gone (member)--> closed, opened again until there is one
                      --the folder is gone (single broker)--> the node ends
                      --damaged data (member)--> set aside as soon as the other members can go on
                                                 without this node; they then send the data (A8)
                      --a state was received--> installed (A11)
                      --the state differs from the others'--> set aside, and the node ends (A14)
                      --a bug, or damaged data (single broker)--> the node ends
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from inspect import isawaitable
from typing import Any

import structlog

from cluster.replication.core import Core, DiskPolicy, Hooks
from cluster.replication.links.build import OtherVersionNeeded
from cluster.replication.links.environment import Environment
from cluster.replication.links.note import Outside
from cluster.replication.membership import Membership
from cluster.replication.raft.leading import StateDiverged
from cluster.replication.upkeep import Upkeep
from cluster.storage.directory import DataDirectory
from cluster.storage.errors import DataDamaged, FolderGone, StorageError, StorageFailed
from cluster.storage.folder.unsynced import UnsyncedMark
from cluster.storage.log.flags import NON_VOTING_FLAG, UNCERTAIN_FLAG, new_flag_id
from cluster.storage.log.log_records import LogBatch
from cluster.storage.log.log_store import LogStore, Opened
from cluster.storage.state.state_store import StateStore
from taskq.membership.condition import Condition

log = structlog.get_logger(__name__)

# The first and the longest pause before the disk is tried again. Seconds.
REOPEN_SECS = (0.2, 2.0)
# After a disk has worked for this long, the pauses are short again. Seconds.
HELD_SECS = 30.0
# How often the log repeats that the disk still fails in the same way. Seconds.
SAY_AGAIN_SECS = 60.0
# Openings at one start: state and log may each be found damaged, one after the other.
OPENINGS = 3
# A leader with a damaged state hands over, so that the next leader can send its state to other
# nodes. The first and the longest pause between two tries: the other members may be no better.
# Seconds.
HAND_OVER_SECS = (2.0, 300.0)


class Keeper:
    """Opens and closes the core, and decides whether the node can go on after a failure.

    `core` is None while the folder is closed. `stopped` is set when the node cannot go on, and
    `fatal` says why.

    `on_open(core)`: a core was built, and is about to start.
    `on_start_failed(error)`: the core failed. Returns true if `Replica.start` still waits, and
    raises the error.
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
        self._policy = policy
        self._environment = environment
        self._upkeep_of = upkeep
        self._on_open = on_open
        self._on_start_failed = on_start_failed
        self._hooks = Hooks(self.failed, self.found, on_leadership, on_leader)
        self._upkeep: asyncio.Task[None] | None = None
        self._reopening: asyncio.Task[None] | None = None
        self._closing: asyncio.Task[None] | None = None
        self._reading: asyncio.Future[tuple[LogStore, StateStore]] | None = None
        self._stopping = False
        self._pause_secs = REOPEN_SECS[0]
        self._reopened_at = 0.0
        # Damage that is set aside when the other members can go on without this node.
        self._damage: DataDamaged | None = None
        self._reads_state = True  # false: the state is damaged, and only the log is used
        self._hand_over_at, self._hand_over_secs = 0.0, HAND_OVER_SECS[0]
        self.membership: Membership | None = None  # None for a single broker; set before `open`
        self.core: Core | None = None
        self.fatal: BaseException | None = None
        self.folder_gone = False  # whether the last opening found no folder
        # Why the folder is closed, if nothing has failed: a code of `Note`, and words.
        self.routine: tuple[str, str] | None = None
        self.stopped = asyncio.Event()
        self.reopened = 0

    async def open(self) -> None:
        """Builds the core. Raises the errors of the storage. A member sets damaged data aside,
        whether it is found at once or only when it is read (A8)."""
        for left in reversed(range(OPENINGS)):
            try:
                self._build(*await self._read_aside())
                return
            except DataDamaged as damage:
                self._survive(damage, left)

    async def _read_aside(self) -> tuple[LogStore, StateStore]:
        """Reads the folder outside of the loop. So the loop can answer meanwhile, and tell the
        progress. If this is cancelled, `_end_reading` closes the stores."""
        self._reading = asyncio.ensure_future(self._environment.aside(self._read_folder))
        if not self._reading.done():
            await asyncio.wait([self._reading])
        reading, self._reading = self._reading, None
        return reading.result()

    async def _end_reading(self) -> None:
        """Waits until a reading that was cancelled no longer uses the folder."""
        if self._reading is None:
            return
        await asyncio.wait([self._reading])
        reading, self._reading = self._reading, None
        if reading.exception() is None:
            for store in reading.result():
                store.close()

    def _survive(self, damage: DataDamaged, openings_left: int) -> None:
        if self.membership is None or not openings_left:
            raise damage
        if self._is_of_state(damage) and self._reads_state:
            # The other members are not connected yet: `look` decides when they are.
            log.error(
                "the state on disk is damaged. This node keeps voting until the other members can"
                " replace the state. Recovery is automatic; check the disk",
                error=str(damage),
            )
            self._damage, self._reads_state = damage, False
            return
        log.error(
            "data on disk is damaged. It was set aside, and the other members will replace it."
            " Recovery is automatic; check the disk",
            error=str(damage),
        )
        self._set_aside(damage)

    def _set_aside(self, damage: DataDamaged) -> None:
        directory = self._directory
        if self._is_of_state(damage):
            directory.mark_state_lost()
        else:
            directory.mark_log_lost()

    def _read_folder(self) -> tuple[LogStore, StateStore]:
        directory, membership = self._directory, self.membership
        if membership is None:
            return directory.open_stores()
        found = directory.open_member_stores(listed=membership.listed)
        self._note_unsynced(found.log, found.state)
        if found.loss:
            log.error(
                "this node lost data: it has no vote until the other members have resent the data."
                " Do not stop another member until then",
                lost=found.loss,
            )
        return found.log, found.state

    def _build(self, store: LogStore, state: StateStore) -> None:
        membership = self.membership
        core = Core(
            self._directory.identity.node_id,
            (store, state),
            self._policy,
            self._environment,
            self._hooks,
            None if membership is None else membership.others(),
            self._directory.skips(),
            applies=self._reads_state,
        )
        if core.opened is not Opened.INTACT:
            log.warning(
                "the node was not stopped cleanly; its log was checked and opened",
                found=core.opened.value,
            )
        self.core = core
        self._on_open(core)
        if membership is not None:
            membership.attach(core)
        core.driver.start()
        self._upkeep = asyncio.create_task(self._upkeep_of(core).run())
        self._upkeep.add_done_callback(self._upkeep_ended)

    def _note_unsynced(self, store: LogStore, state: StateStore) -> None:
        """A8: with durability `interval`, a crash loses entries that the others count on. Each such
        loss gets a flag with a new number, because the leader must learn of each one. Closes both
        stores if it raises."""
        mark = UnsyncedMark(self._directory.path)
        try:
            if mark.is_there:
                log.warning(
                    "the node was not stopped cleanly with durability: interval, so it may have"
                    " lost its last acknowledged entries. The other members will resend them"
                )
                which = NON_VOTING_FLAG if NON_VOTING_FLAG in store.flags else UNCERTAIN_FLAG
                store.write(LogBatch(flags={**store.flags, which: new_flag_id()}))
            if self._policy.sync_interval_secs:
                mark.put()
            else:
                mark.remove()
        except BaseException:
            store.close()
            state.close()
            raise

    def open_when_formed(self) -> None:
        """The cluster is founded. The network calls this."""
        if not self._stopping:  # else the next start finds the record
            self.routine = Outside.FOUNDING, "is opening its data folder"
            self._reopening = asyncio.create_task(self._open_formed())

    async def _open_formed(self) -> None:
        try:
            await self.open()
        except Exception as error:  # noqa: BLE001  # no caller could handle it
            self._reopening = self.routine = None
            self.failed(error)
        else:
            self._reopening = self.routine = None

    async def stop(self) -> None:
        """Flushes, writes the state, closes the folder's databases."""
        self._stopping = True
        self.routine = Condition.STOPPING, "is stopping"
        for task in (self._reopening, self._upkeep):
            if task is not None:
                task.cancel()
                await asyncio.gather(task, return_exceptions=True)
        await self._end_reading()
        await self._close()

    async def _close(self) -> None:
        """Closes the core, once. The closing goes on if this is cancelled, because a stop may come
        while the folder is closed to be opened again."""
        if self.core is None:
            return
        if self._closing is None:
            self._closing = asyncio.create_task(self.core.close())
        await asyncio.wait([self._closing])
        core, closing = self.core, self._closing
        self._closing = self.core = None
        closing.result()
        journal, failure = core.raft.journal, core.driver.failure
        if failure is None and journal.synced_index == journal.last_index:
            UnsyncedMark(self._directory.path).remove()

    # --- failure ----------------------------------------------------------------------------------

    def fail(self, error: BaseException) -> None:
        """The disk failed, or data on it cannot be read."""
        if self.core is not None:
            self.core.driver.fail(error)  # nothing more is written over what is damaged

    def _upkeep_ended(self, task: asyncio.Task[None]) -> None:
        error = None if task.cancelled() else task.exception()
        if error is not None:
            self.fail(error)

    def failed(self, error: BaseException) -> None:
        """L2: after a failed write the folder is opened again. A member also survives damaged data
        (A8). Any other error ends the node."""
        if self._stopping and isinstance(error, OtherVersionNeeded):
            return  # every peer tells it again and again
        if self._stopping:
            log.error("the disk failed while the node stopped", error=str(error))
        elif self._on_start_failed(error):
            return
        elif isinstance(error, StorageFailed):
            log.error(
                "a write to the disk failed. The node reopens its data folder until writes"
                " succeed. Check free space and the disk",
                error=str(error),
            )
            self._open_again(self._after_a_failure)
        elif isinstance(error, DataDamaged) and self._is_of_state(error) and self._is_needed(error):
            log.error(
                "the state on disk is damaged, and the other members still need this node's log."
                " It votes but serves no clients. Restart the missing members",
                error=str(error),
            )
            self._open_again(lambda: self._without_state(error))
        elif isinstance(error, DataDamaged) and self.membership is not None:
            log.error(
                "data on disk is damaged. It is being set aside, and the other members will"
                " replace it. Recovery is automatic; check the disk",
                error=str(error),
            )
            self._open_again(lambda: self._without(error))
        elif isinstance(error, StateDiverged):
            log.critical(
                "the state of this node differs from that of the other members. The node stops."
                " Restart it: the other members will replace its data. Check memory and disk",
                error=str(error),
            )
            self._open_again(lambda: self._give_up(error))
        else:
            self._end(error)

    # --- damage that has to wait ------------------------------------------------------------------

    def found(self, error: BaseException) -> None:
        """A scrub or a snapshot found damaged data that nothing else has read yet. A single broker
        ends. A member goes on while the other members need it: without its data it has no vote, and
        it may be the only node that has some of it."""
        if not isinstance(error, DataDamaged) or not self._is_needed(error):
            self.fail(error)
        elif self._damage is None:
            log.error(
                "data on disk is damaged. It will be set aside once the other members have a"
                " majority without this node. Restart the missing members",
                error=str(error),
            )
            self._damage = error

    def look(self, now: float) -> None:
        """Twice a second: sets damaged data aside if the other members can go on without this node.
        `now`: loop time."""
        core = self.core
        if self._damage is None or core is None or core.driver.stopped:
            return
        if not self._is_needed(self._damage):
            core.driver.fail(self._damage)
        elif core.raft.is_leader and now >= self._hand_over_at:
            self._hand_over_at = now + self._hand_over_secs
            self._hand_over_secs = min(2 * self._hand_over_secs, HAND_OVER_SECS[1])
            core.driver.transfer("", lambda refusal: None)

    def _is_needed(self, damage: DataDamaged) -> bool:
        """Whether the other members may need the data that would be set aside. They need neither
        the log of a node without a vote, nor a state that the log can build again."""
        core, membership = self.core, self.membership
        if core is None or membership is None or core.raft.loss or membership.others_suffice():
            return False
        return not self._is_of_state(damage) or core.raft.journal.first_index > 1

    def _is_of_state(self, damage: DataDamaged) -> bool:
        return self._directory.state in (damage.path, *damage.path.parents)

    async def _without_state(self, damage: DataDamaged) -> None:
        """Opens the folder for its log alone."""
        self._damage, self._reads_state = damage, False
        await self._after_a_failure()

    def _end(self, error: BaseException) -> None:
        if self.fatal is not None:
            return  # it was logged
        trace = None if isinstance(error, OtherVersionNeeded | StorageError) else error
        log.critical("the node stops because of a fatal error", error=str(error), exc_info=trace)
        self.fatal = error
        self.stopped.set()

    def _open_again(self, how: Callable[[], Coroutine[Any, Any, None]]) -> None:
        """Closes the core, and builds a new one with `how`."""
        if self._reopening is None:
            self._reopening = asyncio.create_task(self._reopen(how))

    async def _reopen(self, how: Callable[[], Coroutine[Any, Any, None]]) -> None:
        try:
            if self.membership is not None:
                self.membership.detach()  # nothing is received for a core that is being closed
            if self._upkeep is not None:
                self._upkeep.cancel()
                await asyncio.gather(self._upkeep, return_exceptions=True)
            await self._close()
            self._tell()
            await how()
            self.reopened += 1
            self._tell()
            say = log.warning if self.routine is None else log.info
            say("the data folder was reopened", index=self._applied_index())
        except Exception as error:  # noqa: BLE001  # any error is logged and ends the node
            self._end(error)
        finally:
            self._reopening = None
            if not self._stopping:
                self.routine = None

    def _tell(self) -> None:
        """Tells the other nodes at once whether this node takes part."""
        if self.membership is not None:
            self.membership.links.tell()

    def _applied_index(self) -> int:
        return 0 if self.core is None else self.core.raft.applied_index

    async def _after_a_failure(self) -> None:
        """After a failed write."""
        if asyncio.get_running_loop().time() - self._reopened_at > HELD_SECS:
            self._pause_secs = REOPEN_SECS[0]
        # The pause also grows if the openings succeed and only the writes after them fail.
        await self._pause()
        await self._forget_transfer()
        await self._insist(self.open)
        self._reopened_at = asyncio.get_running_loop().time()

    async def _pause(self) -> None:
        await asyncio.sleep(self._pause_secs)
        self._pause_secs = min(self._pause_secs * 2, REOPEN_SECS[1])

    async def _insist(self, step: Callable[[], object]) -> None:
        """Repeats a step that writes to the disk until it succeeds. A single broker raises
        FolderGone, because no other node has the data."""
        said, said_at = "", 0.0
        while True:
            try:
                taken = step()
                if isawaitable(taken):
                    await taken
                self.folder_gone = False
                return
            except StorageFailed as error:
                self.routine = None
                self.folder_gone = isinstance(error, FolderGone)
                if self.folder_gone and self.membership is None:
                    raise
                now = asyncio.get_running_loop().time()
                if str(error) != said or now - said_at >= SAY_AGAIN_SECS:
                    said, said_at = str(error), now
                    log.warning(
                        "writes to the disk still fail; the node will retry. Check free space and"
                        " the disk",
                        error=said,
                    )
            await self._pause()

    async def _forget_transfer(self) -> None:
        """Stops receiving a state: the folder is about to be opened."""
        if self.membership is not None:
            await self.membership.receiver.reset()

    async def _without(self, damage: DataDamaged) -> None:
        """Damage was found while the node runs: sets that store aside, and opens the folder
        again."""
        self._forget_damage()
        await self._forget_transfer()
        await self._insist(lambda: self._set_aside(damage))
        await self._after_a_failure()

    async def _give_up(self, error: StateDiverged) -> None:
        """A14: neither the state nor the log is read again, because an entry may have been damaged
        before it was written. At the next start the other members send both (A8). The node ends
        nevertheless: a person should look at it, and if the state differs again and again, that
        happens only as often as the node is started."""
        await self._forget_transfer()
        await self._insist(self._directory.mark_log_lost)
        await self._insist(self._directory.mark_state_lost)
        raise error

    # --- a state that was given to this node (A11) ------------------------------------------------

    def take_state(self, index: int) -> None:
        """A whole state is on disk beside the present one. It is installed if it is newer."""
        assert self.membership is not None
        if self._reopening is not None or self._stopping:
            return  # the next opening finds it
        if self.core is not None and index <= self.core.raft.applied_index:
            self.membership.receiver.dismiss()
        else:
            self.routine = Condition.RECEIVING, "is installing the state that it was given"
            self._open_again(self._swap)

    def _forget_damage(self) -> None:
        self._damage, self._reads_state = None, True
        self._hand_over_at, self._hand_over_secs = 0.0, HAND_OVER_SECS[0]

    async def _swap(self) -> None:
        assert self.membership is not None
        self._forget_damage()
        await self._insist(self.open)
        self.membership.receiver.installed()
