"""Reads which files a LevelDB database consists of: CURRENT names the manifest, and that the files.

It does not open the database, because that would change the folder. A manifest is a file of records
(see `wal`). Each is a list of tagged fields, which are applied in order. Source: LevelDB's
`db/version_edit.cc`.
"""

from __future__ import annotations

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from pathlib import Path

from cluster.storage.errors import DataDamaged, StorageFailed
from cluster.storage.leveldb.wal import WalReader

_COMPARATOR, _LOG_NUMBER, _NEXT_FILE, _LAST_SEQUENCE = 1, 2, 3, 4
_COMPACT_POINTER, _DELETED_FILE, _NEW_FILE, _PREVIOUS_LOG = 5, 6, 7, 9
_LOG_NAME = re.compile(r"^(\d+)\.log$")
_CURRENT = re.compile(rb"^MANIFEST-\d+\n$")


@dataclass(slots=True)
class Manifest:
    """The files in use."""

    path: Path
    tables: dict[int, int] = field(default_factory=dict)  # file number -> size in bytes
    log_number: int = 0  # write-ahead files with a smaller number are obsolete
    previous_log: int = 0
    end: int = 0  # the number of good bytes
    bad: int | None = None  # offset of a torn or damaged end; None if there is none


class _Fields:
    """A cursor over one manifest record. Raises ValueError if the record is cut short."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._offset = 0

    def number(self) -> int:
        value = shift = 0
        while True:
            if self._offset >= len(self._data) or shift > 63:
                raise ValueError("truncated number")
            byte = self._data[self._offset]
            self._offset += 1
            value |= (byte & 0x7F) << shift
            if byte < 0x80:
                return value
            shift += 7

    def skip_bytes(self) -> None:
        size = self.number()
        if self._offset + size > len(self._data):
            raise ValueError("truncated bytes")
        self._offset += size

    def more(self) -> bool:
        return self._offset < len(self._data)


def _apply(manifest: Manifest, data: bytes) -> None:
    fields = _Fields(data)
    while fields.more():
        tag = fields.number()
        if tag == _COMPARATOR:
            fields.skip_bytes()
        elif tag == _LOG_NUMBER:
            manifest.log_number = fields.number()
        elif tag == _PREVIOUS_LOG:
            manifest.previous_log = fields.number()
        elif tag in (_NEXT_FILE, _LAST_SEQUENCE):
            fields.number()
        elif tag == _COMPACT_POINTER:
            fields.number()
            fields.skip_bytes()
        elif tag == _DELETED_FILE:
            fields.number()
            manifest.tables.pop(fields.number(), None)
        elif tag == _NEW_FILE:
            fields.number()
            number = fields.number()
            manifest.tables[number] = fields.number()
            fields.skip_bytes()
            fields.skip_bytes()
        else:
            raise ValueError(f"unknown field {tag}")


def read_manifest(directory: Path) -> Manifest:
    """The manifest that `directory`/CURRENT names.

    Raises DataDamaged if CURRENT or the manifest is missing or unreadable, except for a torn end.
    Raises StorageFailed if they cannot be read now, for instance because no file descriptor is
    free.
    """
    current = directory / "CURRENT"
    name = _content(current, "the file is missing, though its folder is not empty")
    if not _CURRENT.match(name):
        raise DataDamaged(current, "it does not name a manifest", offset=0)
    path = directory / name.decode().strip()
    data = _content(path, "the file is missing")
    manifest = Manifest(path)
    reader = WalReader(data)
    for record in reader.records():
        try:
            _apply(manifest, record.data)
        except ValueError as error:
            raise DataDamaged(path, str(error), offset=record.offset) from error
        manifest.end = reader.end
    manifest.bad = reader.bad
    if manifest.bad is not None and _start_survives(data, manifest.bad):
        raise DataDamaged(path, "a record in the middle is unreadable", offset=manifest.bad)
    if manifest.end == 0:
        raise DataDamaged(path, "no record is readable", offset=0)
    return manifest


def _content(path: Path, if_missing: str) -> bytes:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        raise DataDamaged(path, if_missing) from None
    except OSError as error:
        raise StorageFailed(f"reading {path} failed: {error}") from error


def _start_survives(data: bytes, bad: int) -> bool:
    """Whether a later manifest record is readable (records here carry no sequence number)."""
    reader = WalReader(data)
    reader.bad = bad
    return reader.later_survives(None)


def table_path(directory: Path, number: int) -> Path:
    """The table's file: `.ldb`, or `.sst` as very old versions named it."""
    path = directory / f"{number:06d}.ldb"
    old = directory / f"{number:06d}.sst"
    return old if not path.exists() and old.exists() else path


def live_logs(directory: Path, manifest: Manifest) -> Iterator[Path]:
    """The write-ahead files that LevelDB would replay, oldest first."""
    numbers = sorted(
        int(match.group(1)) for match in map(_LOG_NAME.match, _names(directory)) if match
    )
    for number in numbers:
        if number >= manifest.log_number or number == manifest.previous_log:
            yield directory / f"{number:06d}.log"


def _names(directory: Path) -> list[str]:
    return [path.name for path in directory.iterdir()]
