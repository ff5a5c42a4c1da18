"""Defines the records that tie the state's database to its volumes, and reads their values.

A volume is a sequence of values, with nothing between them. LevelDB has these records, whose
numbers are big-endian:

    d + key                0xC1, volume (8 bytes), offset (8), size (4), CRC-32C of the value (4)
    v + volume (8 bytes)   format, size (8 bytes), live size (8), number of pointers (8)

A volume has a record exactly as long as a pointer leads to it.
"""

import struct
from functools import partial
from typing import NamedTuple

import google_crc32c

from cluster.storage.errors import DataDamaged, bad_read
from cluster.storage.leveldb.database import OrderedStore
from cluster.storage.state.state_records import VOLUMES_FORMAT
from taskq.machine.records import keys

# The first bytes of the keys whose values may be in a volume, in ascending order.
FAMILIES = (keys.PAYLOAD, keys.PAGE_PAYLOADS)

_POINTER_TAG = 0xC1  # msgpack never uses this byte, so no record of the machine starts with it
_POINTER = struct.Struct(">BQQII")  # the tag, and a `Pointer`
_POINTER_SIZE = _POINTER.size
_VOLUME = struct.Struct(">BQQQ")  # the format, and the stored fields of a `Volume`
_VOLUME_KEY = struct.Struct(">cQ")  # the prefix, and the volume's number
_VOLUME_PREFIX = b"v"
_VOLUME_STOP = b"w"


class Pointer(NamedTuple):
    """The location of a value in a volume."""

    volume: int
    offset: int
    size: int
    checksum: int

    def encode(self) -> bytes:
        """Returns the record that LevelDB stores in place of the value."""
        return _POINTER.pack(_POINTER_TAG, *self)


class Volume(NamedTuple):
    """Describes how much of a volume is in use."""

    size: int = 0  # the bytes that were synced
    live_size: int = 0  # the bytes to which pointers lead
    pointer_count: int = 0
    # The bytes after `size` that an interrupted write has left. This field is not stored.
    torn_size: int = 0

    @property
    def file_size(self) -> int:
        """The bytes that the volume takes on disk."""
        return self.size + self.torn_size

    @property
    def waste(self) -> int:
        """The bytes that nothing needs."""
        return self.file_size - self.live_size

    def encode(self) -> bytes:
        """Returns the volume's record."""
        return _VOLUME.pack(VOLUMES_FORMAT, self.size, self.live_size, self.pointer_count)


def volume_key(number: int) -> bytes:
    """Returns the database key of a volume's record."""
    return _VOLUME_KEY.pack(_VOLUME_PREFIX, number)


def checksum_of(value: bytes) -> int:
    """Returns the checksum that the pointer to `value` has."""
    checksum: int = google_crc32c.value(value)
    return checksum


def pointer_in(key: bytes, record: bytes) -> Pointer | None:
    """Decodes the record of a state's key, or returns None if the record is the value itself."""
    if len(record) != _POINTER_SIZE or record[0] != _POINTER_TAG or key[:1] not in FAMILIES:
        return None
    return Pointer(*_POINTER.unpack(record)[1:])


def value_of(database: OrderedStore, key: bytes, record: bytes) -> bytes:
    """Returns the value for which the record of a state's key stands. Raises as `read_value`."""
    pointer = pointer_in(key, record)
    return record if pointer is None else read_value(database, pointer)


def read_value(database: OrderedStore, pointer: Pointer) -> bytes:
    """Reads and verifies a value in a volume. Raises DataDamaged or StorageFailed."""
    files = database.volume_files
    try:
        value = files.read(pointer.volume, pointer.offset, pointer.size)
    except OSError as error:
        read_again = partial(read_value, database, pointer)
        raise bad_read(files.path(pointer.volume), error, read_again) from error
    if len(value) < pointer.size:
        problem = "the file ends within a payload"
    elif checksum_of(value) != pointer.checksum:
        problem = "a payload does not match its checksum"
    else:
        return value
    path = files.path(pointer.volume)
    read_again = partial(read_value, database, pointer)
    raise DataDamaged(path, problem, offset=pointer.offset, read_again=read_again)


def load_volumes(database: OrderedStore) -> dict[int, Volume]:
    """Returns the volumes that have a record, by number. Checks their sizes, but reads no value.

    Raises DataDamaged if a file is missing or too short. May also raise StorageFailed.
    """
    volumes = {}
    for key, record in database.iterate(_VOLUME_PREFIX, _VOLUME_STOP, fill_cache=False):
        if len(key) != _VOLUME_KEY.size or len(record) != _VOLUME.size:
            raise DataDamaged(database.directory, "the record of a volume is malformed")
        _prefix, number = _VOLUME_KEY.unpack(key)
        _format, size, live_size, pointer_count = _VOLUME.unpack(record)
        file_size = _checked_size(database, number, size)
        volumes[number] = Volume(size, live_size, pointer_count, torn_size=file_size - size)
    return volumes


def _checked_size(database: OrderedStore, number: int, size_min: int) -> int:
    """Returns the size of a volume's file. Raises DataDamaged or StorageFailed."""
    files = database.volume_files
    read_again = partial(_checked_size, database, number, size_min)
    try:
        size = files.size(number)
    except OSError as error:
        raise bad_read(files.path(number), error, read_again) from error
    if size < size_min:
        problem = f"the file ends after {size} of {size_min} bytes"
        raise DataDamaged(files.path(number), problem, offset=size, read_again=read_again)
    return size
