"""The data folder of one node: its lock, its identity, and the paths of log, state and witness.

    lock  node.json  log/  state/  witness  set-aside/

`open` checks that the folder belongs to this node. It is called once for each start. `open_stores`
(single broker) and `open_member_stores` (member of a cluster) check that log and state are complete
and fit together. One of them is called each time the core is built.
"""

from __future__ import annotations

import shutil
from dataclasses import replace
from pathlib import Path
from types import TracebackType

from cluster.storage.errors import (
    DataDamaged,
    FolderGone,
    FolderRefused,
    NoIdentity,
    OtherNode,
    StorageFailed,
)
from cluster.storage.folder.files import SET_ASIDE, is_missing_or_empty, set_aside, sync_directory
from cluster.storage.folder.gone_mark import put_gone_mark, refuse_gone
from cluster.storage.folder.held_folder import HeldFolder
from cluster.storage.folder.identity import (
    IDENTITY_NAME,
    Identity,
    new_identity,
    read_identity,
    write_identity,
)
from cluster.storage.folder.lock import FolderLock
from cluster.storage.folder.mounts import mount_point_of
from cluster.storage.folder.recovery import Recovery
from cluster.storage.folder.skips import read_skips
from cluster.storage.folder.swap import (
    finish_swap,
    put_received,
    ready_name,
    received_name,
    replaced_name,
)
from cluster.storage.folder.unfinished import refuse_unfinished
from cluster.storage.folder.witness import Attestation, create_witness
from cluster.storage.log.log_store import CheckedLog, LogStore
from cluster.storage.member_stores import MemberStores, open_members
from cluster.storage.state.incoming_state import IncomingState
from cluster.storage.state.state_store import CheckedState, StateStore

HISTORY_NAME = "history"


class DataDirectory:
    """An open, locked data folder. As a context manager it unlocks the folder at the end.

    `log`, `state`, `witness`: their paths.
    `recovery`: the progress of the opening.
    `is_new`: the folder was empty when it was opened.
    """

    def __init__(self, path: Path, identity: Identity, lock: FolderLock, *, is_new: bool) -> None:
        self.path = path
        self.identity = identity
        self.is_new = is_new
        self._lock = lock
        self._held = HeldFolder(path)
        self._mount_point = mount_point_of(path)
        self._last_log: LogStore | None = None  # the last open log; it may be closed now
        # If another folder replaced the first one, its log must have at least this batch.
        self._expected: Attestation | None = None
        self.log = path / "log"
        self.state = path / "state"
        self.witness = path / "witness"
        self.recovery = Recovery()
        self._incoming: IncomingState | None = None

    @classmethod
    def open(cls, path: Path, node_id: str) -> DataDirectory:
        """Lock `path` for this process and check that it belongs to `node_id`.

        A missing or empty folder becomes the node's. Raises FolderInUse, OtherNode, NoIdentity,
        DataMissing, Unfinished, NewerFormat, DataDamaged (for the identity file) and StorageFailed.
        After an error only the lock file has changed.
        """
        if path.exists() and not path.is_dir():
            raise StorageFailed(f"the data folder {path} is a file, not a folder")
        try:
            refuse_gone(path)
            if not path.is_dir():
                path.mkdir(parents=True)
                sync_directory(path.parent)
            lock = FolderLock(path)
        except OSError as error:
            raise StorageFailed(f"the data folder {path} cannot be used: {error}") from error
        try:
            is_new = not (path / IDENTITY_NAME).exists()
            directory = cls(path, _claim(path, node_id), lock, is_new=is_new)
            finish_swap(directory.log)
            finish_swap(directory.state)
            return directory
        except OSError as error:
            lock.release()
            raise StorageFailed(f"the data folder {path} cannot be used: {error}") from error
        except BaseException:
            lock.release()
            raise

    def open_stores(self) -> tuple[LogStore, StateStore]:
        """For a single broker: open log and state, and check that they fit together. In a new
        folder both are created.

        Raises DataDamaged if one is missing or damaged, or if entries between state and log are
        missing. Raises NewerFormat and StorageFailed. Both are checked before either is opened,
        because opening changes files. So a refused folder is unchanged.
        """
        checked, state = self.check_stores()
        log = self.open_log(checked)
        try:
            if state is None:
                return log, StateStore.open(self.state)
            return log, StateStore.open_checked(state)
        except BaseException:
            log.close()
            raise

    def check_stores(self) -> tuple[CheckedLog, CheckedState | None]:
        """The checks of `open_stores`, without the opening."""
        self._regain()
        self._put_received()
        state = None if is_missing_or_empty(self.state) else StateStore.check(self.state)
        checked = self._check_log()
        self._check_fit(state, checked.head.first)
        return checked, state

    def open_member_stores(self, *, listed: bool) -> MemberStores:
        """For a member of a cluster: open log and state. Both must be closed. Damaged data is set
        aside and reported, never refused. `member_policy` has the table, and rules A8 and L3-L5 the
        reasons.

        `listed`: the founding record has this folder's disk id. A finished `IncomingState` is
        installed first. Raises NewerFormat and StorageFailed, and then sets nothing aside.
        """
        self._regain()
        self._put_received()
        return open_members(self, listed=listed)

    def open_log(self, checked: CheckedLog | None = None) -> LogStore:
        """Open the log, and check it first if it was not `checked`. It is created only if this
        folder never had one. Raises like `open_stores`."""
        log = LogStore.open_checked(checked or self._check_log(), self)
        if not self.identity.log_created:
            try:
                self.update_identity(self.identity.with_log())
            except BaseException:
                log.close()
                raise
        self._last_log, self._expected = log, None
        return log

    def check_log(self) -> CheckedLog:
        """Check the present log, and change nothing. Raises like `LogStore.check`."""
        checked = LogStore.check(self.log, self.witness, self.recovery)
        expected = self._expected
        if expected is not None and (
            checked.head.log_id != expected.log_id or checked.number < expected.number
        ):
            raise DataDamaged(self.log, "this is an older copy of the log that was in use")
        return checked

    def _check_log(self) -> CheckedLog:
        if not self.identity.log_created and is_missing_or_empty(self.log):
            if not is_missing_or_empty(self.state):
                raise DataDamaged(self.log, "the log is missing, but there is a state")
            LogStore.create(self.log, self.witness)
        return self.check_log()

    def _check_fit(self, state: CheckedState | None, first_index: int) -> None:
        if state is None:
            if first_index > 1:
                problem = f"the state is missing, and the log starts at entry {first_index}"
                raise DataDamaged(self.state, problem)
        elif state.index + 1 < first_index:
            raise DataDamaged(
                self.state,
                f"the state ends at entry {state.index}, but the log starts at {first_index}: "
                "the newest batches of the state are missing",
            )

    def set_log_aside(self) -> list[Path]:
        """Set log and witness aside, and return their new paths. Raises StorageFailed.

        From now on the folder counts as one that had a log, even after a crash.
        """
        self._remember_log()
        self._last_log = self._expected = None
        return [self.set_aside(path.name) for path in (self.log, self.witness) if path.exists()]

    def _remember_log(self) -> None:
        if not self.identity.log_created:
            self.update_identity(self.identity.with_log())

    def mark_log_lost(self) -> Path | None:
        """The log was found damaged while the node ran, and is closed now: set it aside, so that
        the next `open_member_stores` makes a new one. Returns its new path; None if it is missing.
        Raises StorageFailed.
        """
        self._remember_log()
        return self.set_aside(self.log.name) if self.log.exists() else None

    def mark_state_lost(self) -> Path | None:
        """The same for the state."""
        self._remember_log()
        return self.set_aside(self.state.name) if self.state.exists() else None

    def begin_state(self, index: int, terms: tuple[int, int], digest: int) -> IncomingState:
        """Begin to receive a state that includes the entries up to `index`. `terms`: those of the
        last two entries. An unfinished earlier one is deleted. It blocks. Raises ValueError and
        StorageFailed."""
        if self._incoming is not None and self._incoming.open:
            self._incoming.discard()
        self._incoming = IncomingState(self.state, index, terms, digest)
        return self._incoming

    def _put_received(self) -> None:
        try:
            put_received(self.state)
        except OSError as error:
            raise StorageFailed(f"installing {self.state} failed: {error}") from error

    def update_identity(self, identity: Identity) -> None:
        """Replace the identity file, durably. Raises StorageFailed."""
        try:
            write_identity(self.path / IDENTITY_NAME, identity)
        except OSError as error:
            raise StorageFailed(f"writing the identity of {self.path} failed: {error}") from error
        self.identity = identity

    @property
    def members(self) -> tuple[int, int]:
        """Index and term of the newest set of members that was going to be written to the log."""
        return self.identity.members

    def note_members(self, members: tuple[int, int]) -> None:
        """Note a set of members, durably, before it is written to the log. So a node notices if its
        log lost its end with that set (L4). Only the log's executor calls this: nothing else
        changes the identity while the node is open. Raises StorageFailed."""
        self.update_identity(replace(self.identity, members=members))

    def set_aside(self, name: str) -> Path:
        """Move `name` (such as "log") to set-aside/<utc time>-<name>. Raises StorageFailed."""
        try:
            return set_aside(self.path / name)
        except OSError as error:
            raise StorageFailed(f"setting {self.path / name} aside failed: {error}") from error

    def skips(self) -> dict[int, int]:
        """Index -> checksum of entries that an operator told this node to skip. Raises DataDamaged
        and NewerFormat."""
        return read_skips(self.path)

    # --- a folder that disappears -----------------------------------------------------------------

    def check(self) -> None:
        """Check that the next start would find this folder and its files. Raises StorageFailed."""
        self._held.check()
        try:
            for needed in (self.path / IDENTITY_NAME, self.witness, self.log, self.state):
                if not needed.exists():
                    raise StorageFailed(f"{needed} was deleted while it was in use")
            if not self._lock.is_at(self.path):
                raise StorageFailed(f"the lock of {self.path} was deleted while it was held")
        except OSError as error:  # no permission, for instance
            raise StorageFailed(f"accessing {self.path} failed: {error}") from error

    def put_gone_mark(self) -> Path | None:
        """The folder is gone, and no other node has its data: the next start must not begin with an
        empty folder. Returns the mark's path; None if there was no data, or if the mark cannot be
        written."""
        last = self._last_synced()
        try:
            return None if last is None else put_gone_mark(self.path, last)
        except OSError:
            return None  # then the next start cannot make a folder there either

    def _last_synced(self) -> Attestation | None:
        log = self._last_log
        return None if log is None else Attestation(log.log_id, log.batch_number)

    def _regain(self) -> None:
        """Before each opening of the stores: make sure that the folder exists and belongs to this
        node. Raises StorageFailed if not."""
        try:
            try:
                self._held.check()
            except FolderGone as gone:
                self._move(gone)
            if not self._lock.is_at(self.path):
                self._replace_lock(FolderLock(self.path))
            if not (self.path / IDENTITY_NAME).exists():
                self.update_identity(self.identity)
            last = self._last_synced()
            if last is not None and self._expected is None and not self.witness.exists():
                create_witness(self.witness, last.log_id, last.number)
        except (OSError, FolderRefused) as error:
            raise StorageFailed(f"the data folder {self.path} cannot be used: {error}") from error

    def _replace_lock(self, lock: FolderLock) -> None:
        self._lock.release()
        self._lock = lock

    def _move(self, gone: FolderGone) -> None:
        """Uses the folder that is now at the path instead of the one that is gone. It may be the
        same one, mounted again, a copy, or an empty one. Only a member may do this, because the
        other members send the missing data. Raises `gone` for a single broker, and if there is no
        folder."""
        if not self.identity.founding or not self.path.is_dir():
            raise gone
        if mount_point_of(self.path) != self._mount_point:
            raise FolderGone(self.path, f"no disk is mounted at {self._mount_point}")
        lock = FolderLock(self.path)  # no other process may use it meanwhile
        held = HeldFolder(self.path)
        try:
            found = read_identity(self.path / IDENTITY_NAME)
            if found is None:
                _refuse_without_identity(self.path)
            elif (found.node_id, found.cluster_id) != (
                self.identity.node_id,
                self.identity.cluster_id,
            ):
                raise OtherNode(f"it belongs to {found.node_id} of cluster {found.cluster_id}")
            # This node had a log. If it is missing now, it was lost (rule A8).
            self.update_identity(self.identity.with_log())
        except BaseException:
            lock.release()
            held.release()
            raise
        self._replace_lock(lock)
        self._held.release()
        self._held = held
        self._expected = self._last_synced()

    def read_history(self) -> bytes:
        """The file with the last hours of the queues; nothing if it is missing or unreadable."""
        try:
            return (self.path / HISTORY_NAME).read_bytes()
        except OSError:
            return b""

    def write_history(self, content: bytes) -> None:
        """Replaces that file, if the folder is still the one that the node opened.

        Nothing depends on the file, so it is not synced. After a power cut it may be older or
        damaged, and then the node begins anew. Raises StorageFailed and OSError.
        """
        self.check()
        beside = self.path / f"{HISTORY_NAME}.new"
        beside.write_bytes(content)
        beside.replace(self.path / HISTORY_NAME)

    def free_bytes(self) -> int:
        """Bytes that this process can still write to the folder's file system."""
        return shutil.disk_usage(self.path).free

    def close(self) -> None:
        """Unlock the folder. A second call does nothing."""
        self._lock.release()
        self._held.release()

    def __enter__(self) -> DataDirectory:
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        traceback: TracebackType | None,
    ) -> None:
        self.close()


def _claim(path: Path, node_id: str) -> Identity:
    """The folder's identity; a new one for an empty folder. Raises like `DataDirectory.open`."""
    refuse_unfinished(path)
    place = path / IDENTITY_NAME
    identity = read_identity(place)
    if identity is None:
        _refuse_without_identity(path)
        identity = new_identity(node_id)
        write_identity(place, identity)
    if identity.node_id != node_id:
        raise OtherNode(
            f"{path} belongs to node {identity.node_id}, and this node is {node_id}: correct"
            f" raft.node_id, or use an empty folder if this is a new node. A backup is restored"
            f" with --node-id {node_id}"
        )
    return identity


def _refuse_without_identity(path: Path) -> None:
    """Raises NoIdentity if a folder without an identity file has data."""
    for name in ("log", "state", SET_ASIDE, "witness"):
        held = path / name
        for found in (held, ready_name(held), received_name(held), replaced_name(held)):
            if found.is_file() or not (found.is_file() or is_missing_or_empty(found)):
                raise NoIdentity(
                    f"{path} has {found.name} but no {IDENTITY_NAME}. Restore that file, or use "
                    "another folder"
                )
