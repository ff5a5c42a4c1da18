"""Opens the two stores in the data folder, and builds a core on them.

The stores hold the Raft log and the state that results from applying it. `membership` is None for a
node that runs without a cluster.
"""

import asyncio
from contextlib import suppress
from functools import partial

import structlog

from cluster.replication.core import Core, DiskPolicy, Hooks
from cluster.replication.links.environment import Environment
from cluster.replication.membership import Membership
from cluster.storage.directory import DataDirectory
from cluster.storage.errors import StorageFailed
from cluster.storage.folder.unsynced import UnsyncedMark
from cluster.storage.log.flags import NON_VOTING_FLAG, UNCERTAIN_FLAG, new_flag_id
from cluster.storage.log.log_records import LogBatch
from cluster.storage.log.log_store import LogStore, Opened
from cluster.storage.state.state_store import StateStore

# The name of a logger appears in its lines, so all parts of the keeper share one name.
log = structlog.get_logger("cluster.replication.keeper")


class CoreOpener:
    """Makes single attempts to open the folder. `Keeper` decides what follows a failure."""

    def __init__(
        self, directory: DataDirectory, policy: DiskPolicy, environment: Environment, hooks: Hooks
    ) -> None:
        self._directory = directory
        self._policy = policy
        self._environment = environment
        self._hooks = hooks
        # The result of the thread that is opening the stores, if there is one.
        self._reading: asyncio.Future[tuple[LogStore, StateStore]] | None = None

    async def open_stores(self, membership: Membership | None) -> tuple[LogStore, StateStore]:
        """Opens the stores in another thread, so that the loop can answer requests meanwhile.

        If this is cancelled, `close_abandoned` closes the stores.
        """
        read_folder = partial(self._read_folder, membership)
        self._reading = asyncio.ensure_future(self._environment.aside(read_folder))
        if not self._reading.done():
            await asyncio.wait([self._reading])
        reading = self._reading
        self._reading = None
        return reading.result()

    async def close_abandoned(self) -> None:
        """Waits for the thread of a cancelled `open_stores`, and closes its stores."""
        if self._reading is None:
            return
        await asyncio.wait([self._reading])
        reading = self._reading
        self._reading = None
        if reading.exception() is None:
            for store in reading.result():
                store.close()

    def build_core(
        self, stores: tuple[LogStore, StateStore], membership: Membership | None, *, applies: bool
    ) -> Core:
        """Builds a core without starting it. If `applies` is false, the core uses only the log."""
        try:
            skips = self._directory.skips()
        except BaseException:
            for store in stores:
                store.close()
            raise
        core = Core(
            self._directory.identity.node_id,
            stores,
            self._policy,
            self._environment,
            self._hooks,
            None if membership is None else membership.others(),
            skips,
            applies=applies,
        )
        if core.opened is not Opened.INTACT:
            log.warning(
                "the node was not stopped cleanly; its log was checked and opened",
                found=core.opened.value,
            )
        return core

    def note_closed(self, core: Core) -> None:
        """Records for the next opening that the core was closed cleanly, if its log is synced."""
        if core.driver.has_kept_log:
            self.note_log_synced()

    def note_log_synced(self) -> None:
        """Records for the next opening that no acknowledged entry is missing."""
        with suppress(StorageFailed):  # a mark that stays only makes the next opening cautious
            UnsyncedMark(self._directory.path).remove()

    def _read_folder(self, membership: Membership | None) -> tuple[LogStore, StateStore]:
        """Checks and opens the log and the state. This blocks, and may take a long time."""
        directory = self._directory
        if membership is None:
            return directory.open_stores()
        # `listed` says whether this disk took part in founding the cluster.
        stores = directory.open_member_stores(listed=membership.listed)
        self._note_unsynced(stores.log, stores.state)
        if stores.loss:
            log.error(
                "this node lost data: it has no vote until the other members have resent the data."
                " Do not stop another member until then",
                lost=stores.loss,
            )
        return stores.log, stores.state

    def _note_unsynced(self, store: LogStore, state: StateStore) -> None:
        """Flags the log as possibly incomplete if the node crashed with `durability: interval`.

        Such a crash can lose entries that the node had acknowledged. Each crash gets a flag with a
        new number, because the leader must learn of every loss (rule A8). Both stores are closed if
        an error is raised.
        """
        # This marker file exists while the log may have unsynced entries. A clean close removes it,
        # so finding it here means that the node crashed.
        mark = UnsyncedMark(self._directory.path)
        try:
            if mark.is_there:
                log.warning(
                    "the node was not stopped cleanly with durability: interval, so it may have"
                    " lost its last acknowledged entries. The other members will resend them"
                )
                # `UNCERTAIN_FLAG` restricts the node's vote, and `NON_VOTING_FLAG` takes it away.
                # If the log already has the stricter flag, that flag gets the new number.
                flag_name = NON_VOTING_FLAG if NON_VOTING_FLAG in store.flags else UNCERTAIN_FLAG
                store.write(LogBatch(flags={**store.flags, flag_name: new_flag_id()}))
            if self._policy.sync_interval_secs:
                mark.put()
            else:
                mark.remove()
        except BaseException:
            store.close()
            state.close()
            raise
