"""Tells a stopped node to skip a log entry, for `taskq repair --skip-entry`.

This is the last resort if applying the entry crashes every node (rule A14 in `cluster/DESIGN.md`).
The operator must skip the entry on all nodes. A node that applied it would get a different state,
and the cluster would detect that difference by comparing checksums.

The request is recorded in the folder's audit file. The node also logs when it skips the entry.
"""

import zlib
from dataclasses import dataclass
from pathlib import Path

from cluster.storage.directory import DataDirectory
from cluster.storage.errors import FolderRefused
from cluster.storage.folder.audit_file import note_act
from cluster.storage.folder.identity import require_identity
from cluster.storage.folder.rights import writing_privately
from cluster.storage.folder.skips import read_skips, write_skips
from cluster.storage.offline.repair import examine

# An entry that contains commands starts with this byte. Only such entries can be skipped, because
# the other kinds (no-op and membership entries) cannot crash a node.
REGULAR = b"\0"


@dataclass(frozen=True, slots=True)
class Skippable:
    """A log entry that the node has not applied yet."""

    index: int
    term: int
    entry: bytes  # the content, without the `REGULAR` byte

    @property
    def checksum(self) -> int:
        return zlib.crc32(self.entry)


def find_entry(path: Path, index: int) -> Skippable:
    """Reads the entry at `index` from the data folder of a stopped node.

    Raises FolderRefused if the folder is damaged or the entry cannot be skipped. Raises another
    `StorageError` if the folder cannot be opened.
    """
    identity = require_identity(path)
    if not examine(path).healthy:
        raise FolderRefused(f"{path} is damaged: repair it first, without --skip-entry")
    with DataDirectory.open(path, identity.node_id) as directory, writing_privately(path):
        if identity.founding:  # the node is a member of a cluster
            # `listed` matters only if a log must be created, and this folder has an intact log.
            stores = directory.open_member_stores(listed=True)
            log = stores.log
            state = stores.state
        else:
            log, state = directory.open_stores()
        try:
            if index <= state.index:
                text = f"the state already includes entry {index}: it is at entry {state.index}"
                raise FolderRefused(text)
            if not log.first_index <= index <= log.last_index:
                text = f"the log has entries {log.first_index} to {log.last_index}, not {index}"
                raise FolderRefused(text)
            [(_, term, command)] = log.read(index, count=1)
        finally:
            log.close()
            state.close()
    if command[:1] != REGULAR:
        raise FolderRefused(f"entry {index} has no commands, and cannot stop a node")
    return Skippable(index, term, command[1:])


def add_skip(path: Path, entry: Skippable) -> None:
    """Makes the node skip `entry` when it starts. Raises OSError, DataDamaged or NewerFormat."""
    skips = {**read_skips(path), entry.index: entry.checksum}
    facts = {"index": entry.index, "term": entry.term, "checksum": f"{entry.checksum:08x}"}
    with writing_privately(path):
        note_act(path, "skip an entry", **facts)
        write_skips(path, skips)
