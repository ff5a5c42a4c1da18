"""Finds the files that make up a LevelDB database, without opening the database.

Opening would change the folder, so this module parses LevelDB's files itself. The file CURRENT
contains the name of the manifest. The manifest is a sequence of records (see `wal.py`), which add
and remove files. Each record is a list of tagged fields, as defined in LevelDB's
`db/version_edit.cc`.
"""

import re
from collections.abc import Iterator
from dataclasses import dataclass, field
from operator import itemgetter
from pathlib import Path
from typing import NamedTuple

from cluster.storage.errors import DataDamaged, StorageFailed
from cluster.storage.leveldb.changes import KEY_SUFFIX_SIZE, read_varint
from cluster.storage.leveldb.wal import WalReader

# The tags of the fields in a manifest record.
_COMPARATOR = 1
_LOG_NUMBER = 2
_NEXT_FILE = 3
_LAST_SEQUENCE = 4
_COMPACT_POINTER = 5
_DELETED_FILE = 6
_NEW_FILE = 7
_PREVIOUS_LOG = 9

_LOG_NAME = re.compile(r"^(\d+)\.log$")
_CURRENT = re.compile(rb"^MANIFEST-\d+\n$")


class Place(NamedTuple):
    """Says which keys a table holds. Places sort as LevelDB orders the tables."""

    level: int
    first_key: bytes
    first_rank: int  # the negated sequence number of the first change
    last_key: bytes


@dataclass(slots=True)
class Manifest:
    """The result of reading a manifest: the files that the database uses."""

    path: Path
    tables: dict[int, int] = field(default_factory=dict)  # file number -> size in bytes
    log_number: int = 0  # write-ahead files with a smaller number are obsolete
    previous_log: int = 0  # an older write-ahead file that is still needed, or 0
    end: int = 0  # the offset at which the manifest's valid records end
    bad: int | None = None  # the offset of an incomplete or damaged last record, if any
    places: dict[int, Place] = field(default_factory=dict)  # by file number
    # LevelDB refuses a manifest without its counters, which the first record lacks.
    is_complete: bool = False

    def runs(self, start: bytes, stop: bytes | None) -> list[list[int]]:
        """Returns the tables that may have keys in a range, in lists whose keys ascend.

        Each level is one such list, except for level 0, whose tables overlap.
        """
        runs: dict[tuple[int, int], list[int]] = {}
        for number, place in sorted(self.places.items(), key=itemgetter(1)):
            if place.last_key >= start and (stop is None or place.first_key < stop):
                run = (place.level, 0 if place.level else number)
                runs.setdefault(run, []).append(number)
        return list(runs.values())


class _Fields:
    """A cursor over one manifest record. Raises ValueError if the record is cut short."""

    def __init__(self, data: bytes) -> None:
        self._data = data
        self._offset = 0

    def number(self) -> int:
        value, self._offset = read_varint(self._data, self._offset)
        return value

    def string(self) -> bytes:
        """Reads a length-prefixed string."""
        size = self.number()
        if self._offset + size > len(self._data):
            raise ValueError("truncated bytes")
        self._offset += size
        return self._data[self._offset - size : self._offset]

    def more(self) -> bool:
        return self._offset < len(self._data)


def _place(level: int, smallest: bytes, largest: bytes) -> Place:
    sequence = int.from_bytes(smallest[1 - KEY_SUFFIX_SIZE :], "little")
    return Place(level, smallest[:-KEY_SUFFIX_SIZE], -sequence, largest[:-KEY_SUFFIX_SIZE])


def _apply(manifest: Manifest, data: bytes) -> None:
    """Updates `manifest` with the changes in one record. Raises ValueError if it is invalid."""
    fields = _Fields(data)
    while fields.more():
        tag = fields.number()
        if tag == _COMPARATOR:
            fields.string()
        elif tag == _LOG_NUMBER:
            manifest.log_number = fields.number()
        elif tag == _PREVIOUS_LOG:
            manifest.previous_log = fields.number()
        elif tag in (_NEXT_FILE, _LAST_SEQUENCE):
            fields.number()
            manifest.is_complete = True
        elif tag == _COMPACT_POINTER:
            fields.number()  # the level
            fields.string()  # a key
        elif tag == _DELETED_FILE:
            fields.number()  # the level
            file_number = fields.number()
            manifest.tables.pop(file_number, None)
            manifest.places.pop(file_number, None)
        elif tag == _NEW_FILE:
            level = fields.number()
            file_number = fields.number()
            manifest.tables[file_number] = fields.number()
            smallest = fields.string()
            largest = fields.string()
            manifest.places[file_number] = _place(level, smallest, largest)
        else:
            raise ValueError(f"unknown field {tag}")


def read_manifest(directory: Path) -> Manifest:
    """Reads the current manifest of the database in `directory`.

    An incomplete last record is tolerated, because a power cut can cause it. For other damage, or a
    missing file, this raises DataDamaged. It raises StorageFailed for temporary errors, such as a
    lack of file descriptors.
    """
    current = directory / "CURRENT"
    name = _read_file(current, "the file is missing, though its folder is not empty")
    if not _CURRENT.match(name):
        raise DataDamaged(current, "it does not name a manifest", offset=0)
    path = directory / name.decode().strip()
    data = _read_file(path, "the file is missing")
    manifest = Manifest(path)
    reader = WalReader(data)
    for record in reader.records():
        try:
            _apply(manifest, record.data)
        except ValueError as error:
            raise DataDamaged(path, str(error), offset=record.offset) from error
        manifest.end = reader.end
    manifest.bad = reader.bad
    if manifest.bad is not None and _has_later_record(data, manifest.bad):
        raise DataDamaged(path, "a record in the middle is unreadable", offset=manifest.bad)
    if manifest.end == 0:
        raise DataDamaged(path, "no record is readable", offset=0)
    return manifest


def _read_file(path: Path, if_missing: str) -> bytes:
    try:
        return path.read_bytes()
    except FileNotFoundError:
        raise DataDamaged(path, if_missing) from None
    except OSError as error:
        raise StorageFailed(f"reading {path} failed: {error}") from error


def _has_later_record(data: bytes, bad: int) -> bool:
    """Returns whether a readable record starts after the offset `bad`."""
    reader = WalReader(data)
    reader.bad = bad
    return reader.later_survives(sequence=None)  # a manifest's records have no sequence numbers


def table_path(directory: Path, number: int) -> Path:
    """Returns a table's path. Its suffix is `.ldb`, or `.sst` in very old versions of LevelDB."""
    path = directory / f"{number:06d}.ldb"
    old = directory / f"{number:06d}.sst"
    return old if not path.exists() and old.exists() else path


def live_logs(directory: Path, manifest: Manifest) -> Iterator[Path]:
    """Yields the write-ahead files that LevelDB would replay, oldest first."""
    matches = map(_LOG_NAME.match, _names(directory))
    numbers = sorted(int(match[1]) for match in matches if match)
    for number in numbers:
        if number >= manifest.log_number or number == manifest.previous_log:
            yield directory / f"{number:06d}.log"


def _names(directory: Path) -> list[str]:
    return [path.name for path in directory.iterdir()]
