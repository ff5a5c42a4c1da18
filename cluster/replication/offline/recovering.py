"""Recovers from the permanent loss of a majority, for `taskq cluster recover`.

One surviving node becomes the only member of a new cluster. It keeps all entries in its log, even
uncommitted ones, so it loses none of its own data. Entries that only the lost nodes had are gone,
and there is no way to tell which ones they were.
"""

import shlex
import shutil
from collections.abc import Iterator
from dataclasses import dataclass
from pathlib import Path

from cluster.replication.offline.alone import entries_alone, identity_alone, stand_ins
from cluster.replication.offline.looking import Findings, examine
from cluster.storage.errors import FolderRefused, StorageFailed
from cluster.storage.folder.audit_file import note_act
from cluster.storage.folder.files import (
    SET_ASIDE,
    free_name,
    make_directory,
    sync_directory,
    sync_tree,
)
from cluster.storage.folder.identity import IDENTITY_NAME, write_identity
from cluster.storage.folder.lock import FolderLock
from cluster.storage.folder.swap import finish_swap, put_received
from cluster.storage.folder.unfinished import marked, put_mark, remove_mark
from cluster.storage.folder.unsynced import UnsyncedMark
from cluster.storage.offline.log_end import end_log

# A marker file with this text stays in the folder until the recovery has finished.
ACT = "the recovery"
# The metadata files that are backed up before the recovery changes them.
_METADATA_FILES = (IDENTITY_NAME, "witness")


@dataclass(frozen=True)
class Recovered:
    """The result of a recovery."""

    before: Findings  # the folder's contents before the recovery
    cluster_id: str  # the id of the new cluster
    kept: Path  # the folder with the backups of the metadata files


def obstacles(findings: Findings) -> Iterator[str]:
    """Yields a sentence for each reason why this folder cannot be used for a recovery."""
    if not findings.member:
        yield (
            f"{findings.node_id} is a single broker: it needs no other nodes and can be started"
            f" as it is (use `taskq repair {_shell_quoted(findings.path)}` for damaged data)"
        )
    elif not findings.cluster_id:
        yield f"{findings.node_id} does not belong to a cluster yet: it has no data"
    for problem in findings.trouble:
        yield (
            f"{problem}; run `taskq repair {_shell_quoted(findings.path)}` first, or choose"
            " another node"
        )
    # An interrupted recovery may be repeated, but any other unfinished operation is an obstacle.
    if marked(findings.path) not in ("", ACT):
        yield f"{marked(findings.path)} of {findings.path} was interrupted"


def recover(path: Path) -> Recovered:
    """Makes the node of this folder the only member of a new cluster.

    If this is interrupted, nodes refuse to open the folder until the recovery is run again.

    Raises `FolderRefused` if there are `obstacles`, and `StorageFailed` if a write fails. The
    errors of `examine` are passed on.
    """
    before = examine(path)
    problems = list(obstacles(before))
    if problems:
        raise FolderRefused("; ".join(problems))
    try:
        lock = FolderLock(path)
        try:
            return _recover(before)
        finally:
            lock.release()
    except OSError as error:
        raise StorageFailed(f"recovering {path} failed: {error}") from error


def _recover(before: Findings) -> Recovered:
    """Rewrites the folder. The caller must hold the folder's lock."""
    path = before.path
    kept = _back_up_metadata(path)
    put_mark(
        path,
        ACT,
        f"run `taskq cluster recover --accept-loss --data-dir {_shell_quoted(path)}` again",
    )
    # Complete any replacement of the log or the state that was interrupted.
    finish_swap(path / "log")
    finish_swap(path / "state")
    put_received(path / "state")
    identity = identity_alone(before.node_id, member=True).with_log()
    address = before.members.get(before.node_id, "")
    # Append the entries that make this node the only member.
    end_log(
        path,
        lambda last: entries_alone(before.node_id, address, last, before.stamps),
        stand_ins,
    )
    write_identity(path / IDENTITY_NAME, identity)
    # A crash may have left this marker file. If it stayed, the node would assume at its next start
    # that entries may be missing from the end of its log.
    UnsyncedMark(path).remove()
    # Record the recovery in the folder's audit file.
    note_act(
        path,
        "recover",
        node=before.node_id,
        cluster_before=before.cluster_id,
        cluster=identity.cluster_id,
        last_index=before.last_index,
        last_term=before.last_term,
        commit_index=before.commit_index,
        members_before=sorted(before.members),
        kept=str(kept),
    )
    remove_mark(path)
    return Recovered(before, identity.cluster_id, kept)


def _shell_quoted(path: Path) -> str:
    return shlex.quote(str(path))


def _back_up_metadata(path: Path) -> Path:
    """Copies the metadata files into a new subfolder, and returns its path."""
    folder = path / SET_ASIDE
    make_directory(folder)
    kept = free_name(folder, "before-recovery")
    kept.mkdir()
    for name in _METADATA_FILES:
        if (path / name).exists():
            shutil.copy2(path / name, kept / name)
    sync_tree(kept)
    sync_directory(folder)
    return kept
