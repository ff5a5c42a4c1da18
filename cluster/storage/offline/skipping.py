"""Tells a stopped node to skip an entry that stops every node (A14).

It must be done on every node: a node that does not skip the entry has another digest, and is
noticed. Every order is a line in the folder's audit file, and a line in the node's log when the
entry is skipped.
"""

from __future__ import annotations

import zlib
from dataclasses import dataclass
from pathlib import Path

from cluster.storage.directory import DataDirectory
from cluster.storage.errors import FolderRefused
from cluster.storage.folder.audit_file import note_act
from cluster.storage.folder.identity import require_identity
from cluster.storage.folder.skips import read_skips, write_skips
from cluster.storage.offline.repair import examine

# The first byte of a regular entry. Other entries (no-ops, sets of members) cannot stop a node.
REGULAR = b"\0"


@dataclass(frozen=True, slots=True)
class Skippable:
    """An entry that the state does not include yet. `checksum`: CRC-32 of `entry`."""

    index: int
    term: int
    entry: bytes

    @property
    def checksum(self) -> int:
        return zlib.crc32(self.entry)


def find_entry(path: Path, index: int) -> Skippable:
    """Reads an entry of a stopped node. Its folder must be undamaged. Raises FolderRefused if the
    entry cannot be skipped, and the errors of `examine` and of an opening."""
    identity = require_identity(path)
    if not examine(path).healthy:
        raise FolderRefused(f"{path} is damaged: repair it first, without --skip-entry")
    with DataDirectory.open(path, identity.node_id) as directory:
        if identity.founding:
            stores = directory.open_member_stores(listed=True)
            log, state = stores.log, stores.state
        else:
            log, state = directory.open_stores()
        try:
            if index <= state.index:
                text = f"the state already includes entry {index}: it is at entry {state.index}"
                raise FolderRefused(text)
            if not log.first_index <= index <= log.last_index:
                text = f"the log has entries {log.first_index} to {log.last_index}, not {index}"
                raise FolderRefused(text)
            ((_, term, command),) = log.read(index, 1)
        finally:
            log.close()
            state.close()
    if command[:1] != REGULAR:
        raise FolderRefused(f"entry {index} has no commands, and cannot stop a node")
    return Skippable(index, term, command[1:])


def add_skip(path: Path, found: Skippable) -> None:
    """The node skips the entry from its next start on. Raises OSError, and like `read_skips`."""
    skips = {**read_skips(path), found.index: found.checksum}
    facts = {"index": found.index, "term": found.term, "checksum": f"{found.checksum:08x}"}
    note_act(path, "skip an entry", **facts)
    write_skips(path, skips)
