"""Reads how much data the log and the state of a folder have. It reads copies, and changes
nothing."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from cluster.storage.errors import DataDamaged, StorageFailed
from cluster.storage.folder.files import is_there
from cluster.storage.folder.identity import Identity, require_identity
from cluster.storage.folder.lock import FolderLock
from cluster.storage.folder.swap import received_name
from cluster.storage.folder.witness import read_witness
from cluster.storage.leveldb.database import Database
from cluster.storage.leveldb.opening import Condition, check_folder
from cluster.storage.log.entry_files import read_command
from cluster.storage.log.log_check import check_log, check_witness
from cluster.storage.log.log_records import (
    ENTRY_STOP,
    Entry,
    Head,
    entry_index,
    entry_key,
    entry_term,
)
from cluster.storage.state.state_records import DATA, after_prefix
from cluster.storage.state.state_store import read_state_head, verify_state


@dataclass
class Look:
    """The result."""

    identity: Identity
    head: Head | None = None  # of the log; None if it is damaged or missing
    last_term: int = 0  # of the log's last entry
    log_damage: str = ""
    index: int = -1  # of the state; -1 if it is damaged
    terms: tuple[int, int] = (0, 0)
    state_damage: str = ""
    records: dict[bytes, bytes | None] = field(default_factory=dict)  # values of the wanted keys


def look(
    path: Path,
    wanted: Sequence[bytes],
    on_entry: Callable[[Entry], None],
    on_pair: Callable[[bytes, bytes], None] = lambda key, value: None,
) -> Look:
    """Reads the whole folder of a stopped node.

    `wanted`: keys of the state whose values are returned.
    `on_entry(entry)`: called with each entry of the log after the state.
    `on_pair(key, value)`: called with each pair of the state, sorted by key.

    Raises FolderInUse, NoIdentity, NewerFormat, DataDamaged (for the identity file) and
    StorageFailed.
    """
    identity = require_identity(path)
    lock = FolderLock(path)
    try:
        found = Look(identity)
        _look_at_state(path, wanted, on_pair, found)
        _look_at_log(path, on_entry, found)
        return found
    except OSError as error:
        raise StorageFailed(f"accessing {path} failed: {error}") from error
    finally:
        lock.release()


def _look_at_state(
    path: Path, wanted: Sequence[bytes], on_pair: Callable[[bytes, bytes], None], found: Look
) -> None:
    received = received_name(path / "state")

    def verify(database: Database, condition: Condition) -> None:
        verify_state(database, condition)
        for key, value in database.iterate(DATA, after_prefix(DATA), fill_cache=False):
            on_pair(key[1:], value)
        _, _, found.index, found.terms, _ = read_state_head(database)
        found.records = {key: database.get(DATA + key) for key in wanted}

    try:
        check_folder(received if is_there(received) else path / "state", verify)
    except DataDamaged as damage:
        found.state_damage = str(damage)


def _look_at_log(path: Path, on_entry: Callable[[Entry], None], found: Look) -> None:
    def verify(database: Database, condition: Condition) -> None:
        number, head = check_log(database)
        check_witness(database, number, head, read_witness(path / "witness"))
        found.head = head
        if not head.last:
            return
        record = database.get(entry_key(head.last))
        assert record is not None  # `check_log` found it
        found.last_term = entry_term(record)
        start = entry_key(max(head.first, found.index + 1))
        for key, value in database.iterate(start, ENTRY_STOP):
            on_entry((entry_index(key), entry_term(value), read_command(database, value)))

    try:
        check_folder(path / "log", verify)
    except DataDamaged as damage:
        found.log_damage = str(damage)
