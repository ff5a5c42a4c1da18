"""For a cluster that has lost its quorum for good: one surviving node becomes the only member of a
new cluster.

All entries in its log are kept, committed or not. So every acknowledged task that this node had is
there. Entries that only the lost nodes had are gone, and nothing shows which ones these were.
"""

from __future__ import annotations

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

ACT = "the recovery"
_SMALL_FILES = (IDENTITY_NAME, "witness")


@dataclass(frozen=True)
class Recovered:
    """The result. `kept`: the folder with copies of the small files."""

    before: Findings
    cluster_id: str
    kept: Path


def obstacles(found: Findings) -> Iterator[str]:
    """Why this folder cannot be recovered from, one sentence each."""
    if not found.member:
        yield (
            f"{found.node_id} is a single broker: it needs no other nodes and can be started as it"
            f" is (use `taskq repair {_word(found.path)}` for damaged data)"
        )
    elif not found.cluster_id:
        yield f"{found.node_id} does not belong to a cluster yet: it has no data"
    for problem in found.trouble:
        yield f"{problem}; run `taskq repair {_word(found.path)}` first, or choose another node"
    if marked(found.path) not in ("", ACT):
        yield f"{marked(found.path)} of {found.path} was interrupted"


def recover(path: Path) -> Recovered:
    """Makes the node of this folder the only member of a new cluster. If this is interrupted, no
    node opens the folder until it was called again.

    Raises FolderRefused for any of the `obstacles`, and the errors of `examine`.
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
    path = before.path
    kept = _keep_small_files(path)
    put_mark(path, ACT, f"run `taskq cluster recover --accept-loss --data-dir {_word(path)}` again")
    finish_swap(path / "log")
    finish_swap(path / "state")
    put_received(path / "state")
    identity = identity_alone(before.node_id, member=True).with_log()
    address = before.members.get(before.node_id, "")
    end_log(
        path,
        lambda last: entries_alone(before.node_id, address, last, before.stamps),
        stand_ins,
    )
    write_identity(path / IDENTITY_NAME, identity)
    UnsyncedMark(path).remove()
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


def _word(path: Path) -> str:
    return shlex.quote(str(path))


def _keep_small_files(path: Path) -> Path:
    folder = path / SET_ASIDE
    make_directory(folder)
    kept = free_name(folder, "before-recovery")
    kept.mkdir()
    for name in _SMALL_FILES:
        if (path / name).exists():
            shutil.copy2(path / name, kept / name)
    sync_tree(kept)
    sync_directory(folder)
    return kept
