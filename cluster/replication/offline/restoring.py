"""Makes a data folder from a backup file. Its node begins a new cluster with the backup's tasks."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from pathlib import Path

from cluster.replication.offline.alone import entries_alone, identity_alone, stand_ins
from cluster.storage.errors import FolderRefused
from cluster.storage.offline.new_folder import NewFolder
from taskq.backup.contents import Contents
from taskq.backup.file_format import BackupHead, BackupReader
from taskq.levels import LEVEL_MAX, LEVEL_MIN

# The name under which an unfinished folder is marked.
ACT = "the restore"


@dataclass(frozen=True)
class Restored:
    """The result."""

    head: BackupHead
    contents: Contents
    cluster_id: str
    member: bool


def restore(
    reader: BackupReader,
    path: Path,
    node_id: str,
    *,
    member: bool,
    address: str = "",
    on_progress: Callable[[int], None] = lambda size: None,
) -> Restored:
    """Makes a folder at `path`, which must be missing or empty, for node `node_id`. The node is the
    only member of a cluster (`member`, for raft.enabled: true), or a single broker.

    `address`: that of its Raft port, if it is known.
    `on_progress(size)`: called with the bytes read so far.

    Raises NotEmpty, NotWhole for a damaged file, FolderRefused if this version cannot read the
    backup, and StorageFailed. After an error no node opens the incomplete folder: delete it.
    """
    head, contents = reader.head, Contents()
    folder = NewFolder(path, ACT)
    try:
        state = folder.begin_state(head.index, head.terms, head.digest)
        for chunk in reader.chunks():
            contents.add(chunk)
            state.add(chunk)
            on_progress(reader.size)
        contents.check()
        if not LEVEL_MIN <= contents.level <= LEVEL_MAX:
            raise FolderRefused(
                f"the backup has feature level {contents.level}, and this version supports levels"
                f" {LEVEL_MIN} to {LEVEL_MAX}: use the version that created it, or a newer one"
            )
        identity = identity_alone(node_id, member=member)
        last = head.index, head.terms[1]
        stamps = contents.elapsed_ms, contents.wall_ms
        entries = [
            *stand_ins(head.index, head.terms),
            *entries_alone(node_id, address, last, stamps),
        ]
        folder.finish(identity, entries, head.terms[1] + 1)
        return Restored(head, contents, identity.cluster_id, member)
    finally:
        folder.close()
