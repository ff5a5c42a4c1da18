"""Opens and guards a node's data folder.

The folder's main contents are:

    lock         keeps other processes out
    node.json    the identity: the node and the cluster to which the folder belongs
    log/         the Raft log, a LevelDB database
    state/       the result of applying the log, also a LevelDB database, with volumes for payloads
    witness      the number of the log's last synced write batch, for detecting a truncated log
    set-aside/   damaged or replaced data, which is moved here instead of being deleted

A node calls `DataDirectory.open` once, and then opens the two stores (the log and the state). A
single broker calls `open_stores`, which refuses damaged data. A member of a cluster calls
`open_member_stores`, which replaces damaged data, because the other members have copies. The stores
may be closed and reopened while the node runs.
"""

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
from cluster.storage.folder.files import (
    SET_ASIDE,
    free_name,
    is_missing,
    is_missing_or_empty,
    is_there,
    make_directory,
    set_aside,
    sync_directory,
)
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
from cluster.storage.folder.rights import create_private_folder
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
    """An open, locked data folder. Used as a context manager, it unlocks the folder on exit."""

    def __init__(self, path: Path, identity: Identity, lock: FolderLock, *, is_new: bool) -> None:
        self.path = path
        self.identity = identity
        self.is_new = is_new  # whether the folder was empty when it was opened
        self._lock = lock
        self._held = HeldFolder(path)  # detects that the folder was deleted or replaced
        self._mount_point = mount_point_of(path)
        self._last_log: LogStore | None = None  # the most recently opened log, maybe closed now
        # If the folder was replaced while the node ran, this is the last batch that was synced in
        # the old folder. A log in the new folder that lacks this batch is an outdated copy.
        self._required_batch: Attestation | None = None
        self.log = path / "log"
        self.state = path / "state"
        self.witness = path / "witness"
        self.recovery = Recovery()  # the progress of the start, for health probes
        self._incoming: IncomingState | None = None  # a snapshot that is being received

    @classmethod
    def open(cls, path: Path, node_id: str) -> DataDirectory:
        """Locks the folder at `path`, and checks that it belongs to `node_id`.

        A missing or empty folder is initialized for this node.

        Raises FolderInUse, OtherNode, NoIdentity, DataMissing, Unfinished, NewerFormat, DataDamaged
        (for the identity file) or StorageFailed. In a refused folder, only the lock file has
        changed.
        """
        if path.exists() and not path.is_dir():
            raise StorageFailed(f"the data folder {path} is a file, not a folder")
        try:
            refuse_gone(path)
            if not is_there(path):
                create_private_folder(path)
                sync_directory(path.parent)
            lock = FolderLock(path)
        except OSError as error:
            raise StorageFailed(f"the data folder {path} cannot be used: {error}") from error
        try:
            is_new = not is_there(path / IDENTITY_NAME)
            directory = cls(path, _load_or_create_identity(path, node_id), lock, is_new=is_new)
            # Finish or undo any replacement of a database that a crash has interrupted.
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
        """Opens a single broker's log and state. In a new folder, creates them.

        Opening a database changes its files, so both are checked before either is opened. A refused
        folder therefore stays unchanged.

        Raises DataDamaged if data is missing or damaged, or if there is a gap between the state and
        the log. May also raise NewerFormat or StorageFailed.
        """
        checked_log, checked_state = self.check_stores()
        log = self.open_log(checked_log)
        try:
            if checked_state is None:
                return log, StateStore.open(self.state)
            return log, StateStore.open_checked(checked_state)
        except BaseException:
            log.close()
            raise

    def check_stores(self) -> tuple[CheckedLog, CheckedState | None]:
        """Runs the checks of `open_stores`. The returned state is None if none exists yet."""
        self._ensure_usable()
        self._install_snapshot()
        checked_state = None if is_missing_or_empty(self.state) else StateStore.check(self.state)
        checked_log = self._create_and_check_log()
        self._check_no_gap(checked_state, checked_log.head.first)
        return checked_log, checked_state

    def open_member_stores(self, *, listed: bool) -> MemberStores:
        """Opens a cluster member's log and state, which must not be open already.

        A completely received snapshot is installed first. Damaged data is moved to `set-aside/` and
        reported in the result. `member_policy.py` lists the cases.

        `listed` is true if the node founded the cluster with this data folder.

        Raises NewerFormat or StorageFailed. Neither error counts as damage.
        """
        self._ensure_usable()
        self._install_snapshot()
        return open_members(self, listed=listed)

    def open_log(self, checked: CheckedLog | None = None) -> LogStore:
        """Opens the log, and checks it first unless `checked` is given.

        A log is created only if the folder never had one. Raises the errors of `open_stores`.
        """
        # With `note=self`, the log calls `note_members` before it stores a membership change.
        log = LogStore.open_checked(checked or self._create_and_check_log(), note=self)
        if not self.identity.log_created:
            try:
                self.update_identity(self.identity.with_log())
            except BaseException:
                log.close()
                raise
        self._last_log = log
        self._required_batch = None
        return log

    def check_log(self) -> CheckedLog:
        """Checks the existing log without changing it. Raises the errors of `LogStore.check`."""
        checked = LogStore.check(self.log, self.witness, self.recovery)
        expected = self._required_batch
        if expected is None:
            return checked
        if checked.head.log_id != expected.log_id or checked.number < expected.number:
            raise DataDamaged(self.log, "this is an older copy of the log that was in use")
        return checked

    def _create_and_check_log(self) -> CheckedLog:
        """Creates the log if the folder has never had one, and then checks the log."""
        if not self.identity.log_created and is_missing_or_empty(self.log):
            if not is_missing_or_empty(self.state):
                raise DataDamaged(self.log, "the log is missing, but there is a state")
            LogStore.create(self.log, self.witness)
        return self.check_log()

    def _check_no_gap(self, state: CheckedState | None, first_index: int) -> None:
        """Raises DataDamaged if entries are missing between the state and the log's first entry."""
        if state is None:
            if first_index > 1:
                problem = f"the state is missing, and the log starts at entry {first_index}"
                raise DataDamaged(self.state, problem)
            return
        next_to_apply = state.index + 1
        if next_to_apply < first_index:
            raise DataDamaged(
                self.state,
                f"the state ends at entry {state.index}, but the log starts at {first_index}: "
                "the newest batches of the state are missing",
            )

    def set_log_aside(self) -> list[Path]:
        """Moves the log and the witness to `set-aside/`, and returns their new paths.

        Raises StorageFailed.
        """
        self._remember_log()
        self._last_log = None
        self._required_batch = None
        present = [path for path in (self.log, self.witness) if not is_missing(path)]
        return [self.set_aside(path.name) for path in present]

    def _remember_log(self) -> None:
        """Records that the folder has had a log, so that it never looks new after a crash."""
        if not self.identity.log_created:
            self.update_identity(self.identity.with_log())

    def mark_log_lost(self) -> Path | None:
        """Moves a damaged log to `set-aside/`, so that `open_member_stores` creates a new log.

        The log must be closed. Returns its new path, or None if it is missing. Raises
        StorageFailed.
        """
        self._remember_log()
        return None if is_missing(self.log) else self.set_aside(self.log.name)

    def mark_state_lost(self) -> Path | None:
        """Moves a damaged state to `set-aside/`, as `mark_log_lost` does for the log."""
        self._remember_log()
        return None if is_missing(self.state) else self.set_aside(self.state.name)

    def set_disk_aside(self) -> Path:
        """Moves all data into a folder below `set-aside/`, which is a complete data folder.

        The stores must be closed. Returns the new folder. Raises StorageFailed.
        """
        self._remember_log()
        try:
            make_directory(self.path / SET_ASIDE)
            kept = free_name(self.path / SET_ASIDE, "older-disk")
            make_directory(kept)
            write_identity(kept / IDENTITY_NAME, self.identity)
            # The state goes first. If a crash left it without its log, a snapshot would replace it.
            for path in (self.state, self.log, self.witness):
                if not is_missing(path):
                    path.rename(kept / path.name)
                    sync_directory(kept)
                    sync_directory(self.path)
        except OSError as error:
            raise StorageFailed(f"setting the data of {self.path} aside failed: {error}") from error
        self._last_log = None
        return kept

    def begin_state(self, index: int, terms: tuple[int, int], digest: int) -> IncomingState:
        """Starts receiving a snapshot of the state, and deletes any unfinished earlier snapshot.

        - `index`: the last log entry that the snapshot includes.
        - `terms`: the terms of the entries `index - 1` and `index`.
        - `digest`: the checksum with which nodes compare their states.

        This call blocks. Raises ValueError or StorageFailed.
        """
        if self._incoming is not None and self._incoming.open:
            self._incoming.discard()
        self._incoming = IncomingState(self.state, index, terms, digest)
        return self._incoming

    def _install_snapshot(self) -> None:
        """Replaces the state with a completely received snapshot, if there is one."""
        try:
            put_received(self.state)
        except OSError as error:
            raise StorageFailed(f"installing {self.state} failed: {error}") from error

    def update_identity(self, identity: Identity) -> None:
        """Replaces the identity file durably. Raises StorageFailed."""
        try:
            write_identity(self.path / IDENTITY_NAME, identity)
        except OSError as error:
            raise StorageFailed(f"writing the identity of {self.path} failed: {error}") from error
        self.identity = identity

    @property
    def members(self) -> tuple[int, int]:
        """The index and term that were last passed to `note_members`."""
        return self.identity.members

    def note_members(self, members: tuple[int, int]) -> None:
        """Durably records the index and term of a membership entry before the log stores it.

        The node can then notice if its log loses that entry. Only the log's writer thread calls
        this, and nothing else changes the identity while the stores are open. Raises StorageFailed.
        """
        self._held.check()  # the file must not be written below a volume that was unmounted
        self.update_identity(replace(self.identity, members=members))

    def set_aside(self, name: str) -> Path:
        """Moves `name`, such as "log", to set-aside/<utc time>-<name>. Raises StorageFailed."""
        try:
            return set_aside(self.path / name)
        except OSError as error:
            raise StorageFailed(f"setting {self.path / name} aside failed: {error}") from error

    def skips(self) -> dict[int, int]:
        """Returns the log entries that an operator told this node to skip, as {index: checksum}.

        Raises DataDamaged, NewerFormat or StorageFailed.
        """
        return read_skips(self.path)

    def check(self) -> None:
        """Raises StorageFailed if the folder or one of its essential files has disappeared."""
        self._held.check()
        try:
            for needed in (self.path / IDENTITY_NAME, self.witness, self.log, self.state):
                if not is_there(needed):
                    raise StorageFailed(f"{needed} was deleted while it was in use")
            if not self._lock.is_at(self.path):
                raise StorageFailed(f"the lock of {self.path} was deleted while it was held")
        except OSError as error:  # no permission, for instance
            raise StorageFailed(f"accessing {self.path} failed: {error}") from error

    def put_gone_mark(self) -> Path | None:
        """Writes a marker that prevents the next start from using an empty folder.

        Call this if the folder has disappeared and no other node has its data. Returns the marker's
        path, or None if there was no data or the marker cannot be written.
        """
        last = self._last_synced()
        try:
            return None if last is None else put_gone_mark(self.path, last)
        except OSError:
            return None  # the path is not writable, so the next start cannot create a folder either

    def _last_synced(self) -> Attestation | None:
        """Returns the log's id and last synced batch, or None if no log has been opened."""
        log = self._last_log
        return None if log is None else Attestation(log.log_id, log.batch_number)

    def _ensure_usable(self) -> None:
        """Checks that the folder is still usable, before the stores are opened or reopened.

        Recreates the lock, the identity file and the witness if they were deleted. Raises
        StorageFailed if the folder is missing or belongs to another node.
        """
        try:
            try:
                self._held.check()
            except FolderGone as gone:
                self._switch_folder(gone)
            if not self._lock.is_at(self.path):
                self._replace_lock(FolderLock(self.path))
            if not is_there(self.path / IDENTITY_NAME):
                self.update_identity(self.identity)
            last = self._last_synced()
            # `_switch_folder` sets `_required_batch`. While that is set, `last` describes the old
            # folder's log, and must not be written to a witness in the new folder.
            if last is not None and self._required_batch is None and not is_there(self.witness):
                create_witness(self.witness, last.log_id, last.number)
        except (OSError, FolderRefused) as error:
            raise StorageFailed(f"the data folder {self.path} cannot be used: {error}") from error

    def _replace_lock(self, lock: FolderLock) -> None:
        self._lock.release()
        self._lock = lock

    def _switch_folder(self, gone: FolderGone) -> None:
        """Switches to the folder that is now at `self.path`, after the original disappeared.

        The new folder may be the remounted original, a copy, or empty. Only a member of a cluster
        may switch, because the other members can send it the missing data. Raises `gone` for a
        single broker, or if there is no folder.
        """
        is_member = bool(self.identity.founding)  # a single broker has no founding record
        if not is_member or not self.path.is_dir():
            raise gone
        if mount_point_of(self.path) != self._mount_point:
            raise FolderGone(self.path, f"no disk is mounted at {self._mount_point}")
        lock = FolderLock(self.path)
        held = HeldFolder(self.path)
        try:
            found = read_identity(self.path / IDENTITY_NAME)
            if found is None:
                _refuse_without_identity(self.path)
            elif (
                found.node_id != self.identity.node_id
                or found.cluster_id != self.identity.cluster_id
            ):
                raise OtherNode(f"it belongs to {found.node_id} of cluster {found.cluster_id}")
            # If the new folder has no log, the log must count as lost rather than new. A node
            # that lost its log may not vote (rule A8 in `cluster/DESIGN.md`).
            identity = self.identity.with_log()
            if found is not None:
                identity = replace(identity, disk_id=found.disk_id)  # it may be an older disk
            self.update_identity(identity)
        except BaseException:
            lock.release()
            held.release()
            raise
        self._replace_lock(lock)
        self._held.release()
        self._held = held
        self._required_batch = self._last_synced()

    def read_history(self) -> bytes:
        """Returns the file of recent queue statistics, or b"" if it is missing or unreadable."""
        try:
            return (self.path / HISTORY_NAME).read_bytes()
        except OSError:
            return b""

    def write_history(self, content: bytes) -> None:
        """Replaces the file of recent queue statistics. Raises StorageFailed or OSError.

        The file is not essential, so it is not synced. If a power cut damages it, the node starts
        with an empty history.
        """
        self.check()
        temporary = self.path / f"{HISTORY_NAME}.new"
        temporary.write_bytes(content)
        temporary.replace(self.path / HISTORY_NAME)

    def free_bytes(self) -> int:
        """Returns how many bytes this process can still write to the folder's file system."""
        return shutil.disk_usage(self.path).free

    def close(self) -> None:
        """Unlocks the folder. A second call does nothing."""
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


def _load_or_create_identity(path: Path, node_id: str) -> Identity:
    """Returns the folder's identity, after checking that it has `node_id`."""
    refuse_unfinished(path)
    identity_path = path / IDENTITY_NAME
    identity = read_identity(identity_path)
    if identity is None:
        _refuse_without_identity(path)
        identity = new_identity(node_id)
        write_identity(identity_path, identity)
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
        base = path / name
        # Also check the temporary names that a database has while it is being replaced.
        for candidate in (base, ready_name(base), received_name(base), replaced_name(base)):
            if candidate.is_file() or not is_missing_or_empty(candidate):
                raise NoIdentity(
                    f"{path} has {candidate.name} but no {IDENTITY_NAME}. Restore that file, or"
                    " use another folder"
                )
