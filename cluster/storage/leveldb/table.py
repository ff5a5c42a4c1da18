"""Verifies the checksums of a LevelDB table file, and reports the first damaged block.

A table ends with a 48-byte footer, which points to the metaindex block and the index block. Each
index entry points to a data block. Such a pointer is called a handle, and consists of an offset and
a size. Every block is followed by a trailer with a compression byte and a checksum.

LevelDB's `doc/table_format.md` defines the format. taskq never compresses blocks.
"""

import struct
from pathlib import Path

from cluster.storage.errors import DataDamaged
from cluster.storage.leveldb.wal import masked_crc

FOOTER_SIZE = 48
TRAILER_SIZE = 5
_MAGIC = 0xDB4775248B80FB57  # the last 8 bytes of every table


def _varint(data: bytes, offset: int) -> tuple[int, int]:
    """Reads a variable-length integer, and returns it with the offset of the next byte."""
    value = 0
    shift = 0
    while True:
        byte = data[offset]
        offset += 1
        value |= (byte & 0x7F) << shift
        if byte < 0x80:
            return value, offset
        shift += 7
        if shift > 63:
            raise ValueError("number too long")


def _verified_block(path: Path, data: bytes, offset: int, size: int) -> bytes:
    """Returns the block at `offset` after verifying its trailer. Raises DataDamaged."""
    stop = offset + size
    if stop + TRAILER_SIZE > len(data):
        raise DataDamaged(path, "a block points past the end of the file", offset=offset)
    # `data[stop]` is the compression byte. The checksum follows it, and covers that byte, too.
    (checksum,) = struct.unpack_from("<I", data, stop + 1)
    if masked_crc(data[offset : stop + 1]) != checksum:
        raise DataDamaged(path, "a block does not match its checksum", offset=offset)
    if data[stop] != 0:
        raise DataDamaged(path, "a block is compressed, which taskq never does", offset=offset)
    return data[offset:stop]


def _handles(block: bytes) -> list[tuple[int, int]]:
    """Returns the (offset, size) of each block that an index block points to."""
    # The entries are followed by an array of 4-byte restart points, and by that array's length.
    (restart_count,) = struct.unpack_from("<I", block, len(block) - 4)
    entries_end = len(block) - 4 * (restart_count + 1)
    handles = []
    offset = 0
    while offset < entries_end:
        # An entry has three sizes, the part of its key that differs from the previous key, and a
        # handle as its value.
        _shared_key_size, offset = _varint(block, offset)
        unshared_key_size, offset = _varint(block, offset)
        _value_size, offset = _varint(block, offset)
        offset += unshared_key_size
        start, offset = _varint(block, offset)
        size, offset = _varint(block, offset)
        handles.append((start, size))
    return handles


def data_blocks(path: Path, data: bytes) -> list[tuple[int, int]]:
    """Returns the (offset, size) of each data block in a table's content, in key order.

    Raises DataDamaged if the footer, the metaindex block or the index block is damaged.
    """
    footer_offset = len(data) - FOOTER_SIZE
    if footer_offset < 0:
        raise DataDamaged(path, "the file is too short for a table", offset=len(data))
    if struct.unpack_from("<Q", data, len(data) - 8)[0] != _MAGIC:
        raise DataDamaged(path, "the file has no valid table footer", offset=len(data) - 8)
    try:
        metaindex_start, offset = _varint(data, footer_offset)
        metaindex_size, offset = _varint(data, offset)
        index_start, offset = _varint(data, offset)
        index_size, _ = _varint(data, offset)
        _verified_block(path, data, metaindex_start, metaindex_size)
        return _handles(_verified_block(path, data, index_start, index_size))
    except (ValueError, IndexError, struct.error) as error:
        raise DataDamaged(path, "the index is unreadable", offset=footer_offset) from error


def check_table(path: Path) -> int:
    """Verifies the table at `path`, and returns the number of its data blocks.

    Raises DataDamaged for the first bad block, and OSError if the file cannot be read.
    """
    data = path.read_bytes()
    handles = data_blocks(path, data)
    for start, size in handles:
        _verified_block(path, data, start, size)
    return len(handles)
