"""Reads the data folder of a stopped node, and reports how far its Raft log and its state go.

The state is the database that results from applying the log. The data stays unchanged. Damage to
either is reported in the result instead of being raised.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from cluster.storage.errors import DataDamaged, StorageFailed
from cluster.storage.folder.identity import Identity, require_identity
from cluster.storage.folder.lock import FolderLock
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
from cluster.storage.offline.examination import state_in_use
from cluster.storage.state.state_records import DATA, after_prefix
from cluster.storage.state.state_store import read_state_head, verify_state
from cluster.storage.state.volumes.records import value_of


@dataclass
class Look:
    """A summary of a data folder, as returned by `look`."""

    identity: Identity
    head: Head | None = None  # the log's metadata, or None if the log is damaged or missing
    last_term: int = 0  # the term of the log's last entry
    log_damage: str = ""  # empty if the log is intact
    index: int = -1  # the last entry that the state includes, or -1 if the state is damaged
    terms: tuple[int, int] = (0, 0)  # the terms of the entries `index - 1` and `index`
    state_damage: str = ""  # empty if the state is intact
    records: dict[bytes, bytes | None] = field(default_factory=dict)  # the wanted keys' values


def look(
    path: Path,
    wanted: Sequence[bytes],
    on_entry: Callable[[Entry], None],
    on_pair: Callable[[bytes, bytes], None] = lambda key, value: None,
) -> Look:
    """Reads the whole data folder at `path`, and returns a summary.

    - `wanted`: the keys of the state whose values are returned in `Look.records`.
    - `on_entry`: called with each log entry that the state does not include yet.
    - `on_pair`: called with each key and value of the state, in key order.

    Raises FolderInUse, NoIdentity, NewerFormat, DataDamaged (for the identity file) or
    StorageFailed.
    """
    identity = require_identity(path)
    lock = FolderLock(path)
    try:
        summary = Look(identity)
        _look_at_state(path, wanted, on_pair, summary)
        _look_at_log(path, on_entry, summary)
        return summary
    except OSError as error:
        raise StorageFailed(f"accessing {path} failed: {error}") from error
    finally:
        lock.release()


def read_pairs(path: Path, on_pair: Callable[[bytes, bytes], None]) -> None:
    """Calls `on_pair` with each key and value of the state, in key order.

    The caller must hold the folder's lock. Raises DataDamaged or StorageFailed.
    """
    check_folder(state_in_use(path), lambda database, _: _pass_pairs(database, on_pair))


def _pass_pairs(database: Database, on_pair: Callable[[bytes, bytes], None]) -> None:
    # In the database, each key of the state has the prefix `DATA`.
    for database_key, record in database.iterate(DATA, after_prefix(DATA), fill_cache=False):
        key = database_key.removeprefix(DATA)
        on_pair(key, value_of(database, key, record))


def _look_at_state(
    path: Path, wanted: Sequence[bytes], on_pair: Callable[[bytes, bytes], None], summary: Look
) -> None:
    def verify(database: Database, condition: Condition) -> None:
        verify_state(database, condition)
        _pass_pairs(database, on_pair)
        _number, _floor, summary.index, summary.terms, _digest = read_state_head(database)
        for key in wanted:
            stored = database.get(DATA + key)
            summary.records[key] = None if stored is None else value_of(database, key, stored)

    try:
        check_folder(state_in_use(path), verify)
    except DataDamaged as damage:
        summary.state_damage = str(damage)


def _look_at_log(path: Path, on_entry: Callable[[Entry], None], summary: Look) -> None:
    def verify(database: Database, condition: Condition) -> None:
        number, head = check_log(database)
        # The witness file records the last synced batch, and so reveals a log that lost its end.
        check_witness(database, number, head, read_witness(path / "witness"))
        summary.head = head
        if not head.last:
            return  # the log is empty
        record = database.get(entry_key(head.last))
        assert record is not None  # `check_log` found it
        summary.last_term = entry_term(record)
        start = entry_key(max(head.first, summary.index + 1))
        for key, value in database.iterate(start, ENTRY_STOP):
            on_entry((entry_index(key), entry_term(value), read_command(database, value)))

    try:
        check_folder(path / "log", verify)
    except DataDamaged as damage:
        summary.log_damage = str(damage)
