"""Creates a node's data folder from existing data, as when a backup is restored.

The caller creates a `NewFolder`, writes the state through `begin_state`, and then calls `finish`
and `close`. After a failure, the caller uses `close` and `discard_folder` instead.

Until `finish`, the folder contains a marker file that keeps nodes from opening it (see
`folder/unfinished.py`). So a node never starts with a partial folder, even after a crash.
"""

import contextlib
import shutil
from collections.abc import Sequence
from pathlib import Path

from cluster.storage.errors import NotEmpty, StorageFailed
from cluster.storage.folder.files import is_there, sync_directory
from cluster.storage.folder.git_ignore import GIT_IGNORE_NAME, ignore_in_git
from cluster.storage.folder.gone_mark import MARK_NAME as GONE_MARK_NAME
from cluster.storage.folder.gone_mark import has_gone_mark, remove_gone_marks
from cluster.storage.folder.identity import IDENTITY_NAME, Identity, write_identity
from cluster.storage.folder.lock import LOCK_NAME, FolderLock
from cluster.storage.folder.rights import create_private_folder
from cluster.storage.folder.swap import put_received
from cluster.storage.folder.unfinished import (
    MARK_NAME,
    marked,
    put_mark,
    refuse_unfinished,
    remove_mark,
)
from cluster.storage.log.log_records import Entry, LogBatch
from cluster.storage.log.log_store import LogStore
from cluster.storage.state.incoming_state import IncomingState

# Names that exist in the root of a newly formatted file system.
_SYSTEM_NAMES = {"lost+found"}
# The prefixes of the files that this module creates, in the order in which they are deleted. The
# marker is deleted after the data, so that no node can open a half-deleted folder.
_CREATED_PREFIXES = ("state", "log", "witness", IDENTITY_NAME, MARK_NAME, LOCK_NAME)
# The marker's temporary name while it is being written.
_TEMPORARY_MARK_NAME = f"{MARK_NAME}.new"
_NAMES_SHOWN = 3  # how many file names an error message lists


class NewFolder:
    """A data folder that is being created. Every method may raise StorageFailed."""

    def __init__(self, path: Path, act: str) -> None:
        """Creates and locks the folder, and marks it as unfinished.

        `act` names the operation for messages, such as "the restore".

        Raises NotEmpty if `path` has content, Unfinished if an earlier operation was interrupted
        there, and FolderInUse if another operation is running there.
        """
        self._path = path
        _require_empty(path)
        existed = path.exists()
        try:
            create_private_folder(path)
            self._lock = FolderLock(path)
            _require_empty(path)  # another process may have filled it before the lock was taken
            try:
                put_mark(path, act, "delete the folder, and start again")
            except OSError:
                self._undo_creation(keep=existed)
                raise
            sync_directory(path.parent)
        except OSError as error:
            raise StorageFailed(f"creating {path} failed: {error}") from error
        self._state: IncomingState | None = None

    def _undo_creation(self, *, keep: bool) -> None:
        """Cleans up after the marker could not be written. With `keep`, the folder itself stays."""
        with contextlib.suppress(OSError):
            for child in (*self._path.glob(f"{MARK_NAME}*"), self._path / LOCK_NAME):
                child.unlink()
            if not keep:
                self._path.rmdir()
        self._lock.release()

    def begin_state(self, index: int, terms: tuple[int, int], digest: int) -> IncomingState:
        """Returns a writer for the state. `DataDirectory.begin_state` describes the arguments."""
        self._state = IncomingState(self._path / "state", index, terms, digest)
        return self._state

    def finish(self, identity: Identity, entries: Sequence[Entry], term: int) -> None:
        """Installs the state, writes the log and the identity, and removes the marker.

        The new log holds `entries`. Its Raft term is `term`, in which the node has not voted.
        """
        assert self._state is not None, "a folder without a state"
        self._state.finish()
        log = self._path / "log"
        witness = self._path / "witness"  # the file that records the log's last synced write
        try:
            put_received(self._path / "state")  # moves the finished state to its final name
            LogStore.create(log, witness)
            store = LogStore.open(log, witness, create=False)
            try:
                store.write(LogBatch(rebase=list(entries), term=term))
            finally:
                store.close()
            write_identity(self._path / IDENTITY_NAME, identity.with_log())
            # An earlier node may have left markers here to record that its data had disappeared.
            remove_gone_marks(self._path)
            remove_mark(self._path)  # the marker of an unfinished folder
        except OSError as error:
            raise StorageFailed(f"creating {self._path} failed: {error}") from error
        ignore_in_git(self._path)

    def close(self) -> None:
        """Unlocks the folder. An unfinished folder stays on disk, with its marker."""
        if self._state is not None and self._state.open:
            self._state.discard()
        self._lock.release()


def discard_folder(path: Path, act: str, *, keep: bool) -> None:
    """Deletes the folder at `path` if the operation `act` left it unfinished.

    With `keep`, the folder is emptied but stays. Raises FolderInUse or OSError.
    """
    if marked(path) != act:
        return
    lock = FolderLock(path)
    try:
        for prefix in _CREATED_PREFIXES:
            for child in path.glob(f"{prefix}*"):
                if child.is_dir():
                    shutil.rmtree(child)
                else:
                    child.unlink()
    finally:
        lock.release()
    if not keep:
        path.rmdir()


def clear_unfinished(path: Path, act: str) -> None:
    """Empties the folder at `path` if the operation `act` was killed while creating it.

    Also removes a half-written marker. Raises FolderInUse or OSError.
    """
    discard_folder(path, act, keep=True)
    if path.is_dir() and _data_names(path) == [_TEMPORARY_MARK_NAME]:
        lock = FolderLock(path)
        (path / _TEMPORARY_MARK_NAME).unlink(missing_ok=True)
        lock.release()


def is_unused(path: Path) -> bool:
    """Returns whether `path` is free for a new data folder. Raises OSError.

    The path is taken if it has data, or if a marker says that its data has disappeared.
    """
    if is_there(path) and _data_names(path):
        return False
    return not has_gone_mark(path)


def _data_names(path: Path) -> list[str]:
    """Lists a folder, leaving out files that hold no data, such as the lock."""
    ignored = _SYSTEM_NAMES | {LOCK_NAME, GONE_MARK_NAME, GIT_IGNORE_NAME}
    return sorted(child.name for child in path.iterdir() if child.name not in ignored)


def _require_empty(path: Path) -> None:
    if path.exists() and not path.is_dir():
        raise NotEmpty(f"{path} is a file, not a folder")
    if marked(path):
        FolderLock(path).release()  # raises FolderInUse if the operation is still running
        refuse_unfinished(path)
    names = _data_names(path) if path.is_dir() else []
    if names:
        listing = ", ".join(names[:_NAMES_SHOWN])
        if len(names) > _NAMES_SHOWN:
            listing += f" and {len(names) - _NAMES_SHOWN} more"
        raise NotEmpty(
            f"{path} is not empty: it contains {listing}. Nothing was"
            " overwritten. Move it away, or specify a new folder"
        )
