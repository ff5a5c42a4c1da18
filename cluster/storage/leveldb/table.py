"""Reads a LevelDB table file, verifies its checksums, and reports the first damaged block.

A table ends with a 48-byte footer, which points to the metaindex block and the index block. Each
index entry points to a data block. Such a pointer is called a handle, and consists of an offset and
a size. Every block is followed by a trailer with a compression byte and a checksum.

LevelDB's `doc/table_format.md` defines the format. taskq never compresses blocks.
"""

import struct
from bisect import bisect_left
from collections.abc import Iterator
from io import BytesIO
from pathlib import Path
from typing import BinaryIO

from cluster.storage.errors import DataDamaged
from cluster.storage.leveldb.changes import Change, changes_in_block, read_varint
from cluster.storage.leveldb.wal import masked_crc

FOOTER_SIZE = 48
TRAILER_SIZE = 5
_MAGIC = 0xDB4775248B80FB57  # the last 8 bytes of every table

type _Handle = tuple[int, int]  # the offset and the size of a block


class TableReader:
    """Reads the table at `path`, which has `size` bytes, one verified block at a time.

    `content` is used instead of the file, if it is given. The constructor reads the index. All
    methods raise DataDamaged or OSError.
    """

    def __init__(self, path: Path, size: int, content: bytes | None = None) -> None:
        self._path = path
        self._size = size
        self._content = content
        self.handles: list[_Handle] = []  # of the data blocks, in key order
        # For each data block, a key that lies between its own keys and those of the next block.
        self._separators: list[bytes] = []
        with self._open() as file:
            self._read_index(file)

    def _open(self) -> BinaryIO:
        return self._path.open("rb") if self._content is None else BytesIO(self._content)

    def _read_index(self, file: BinaryIO) -> None:
        path = self._path
        footer_offset = self._size - FOOTER_SIZE
        file.seek(max(footer_offset, 0))
        footer = file.read(FOOTER_SIZE)
        if len(footer) < FOOTER_SIZE:
            raise DataDamaged(path, "the file is too short for a table", offset=self._size)
        if int.from_bytes(footer[-8:], "little") != _MAGIC:
            raise DataDamaged(path, "the file has no valid table footer", offset=self._size - 8)
        try:
            metaindex, offset = _read_handle(footer, 0)
            index, _ = _read_handle(footer, offset)
            self._verified_block(file, metaindex)
            entries = changes_in_block(self._verified_block(file, index), is_index=True)
            for separator, _, encoded_handle in entries:
                handle, _ = _read_handle(encoded_handle or b"", 0)
                self.handles.append(handle)
                self._separators.append(separator)
        except ValueError as error:
            raise DataDamaged(path, "the index is unreadable", offset=footer_offset) from error

    def _verified_block(self, file: BinaryIO, handle: _Handle) -> bytes:
        """Returns a block after verifying its trailer."""
        path = self._path
        offset, size = handle
        data = b""
        if offset + size + TRAILER_SIZE <= self._size:
            file.seek(offset)
            data = file.read(size + TRAILER_SIZE)
        if len(data) < size + TRAILER_SIZE:
            raise DataDamaged(path, "a block points past the end of the file", offset=offset)
        # `data[size]` is the compression byte. The checksum follows it, and covers that byte, too.
        (checksum,) = struct.unpack_from("<I", data, size + 1)
        if masked_crc(data[: size + 1]) != checksum:
            raise DataDamaged(path, "a block does not match its checksum", offset=offset)
        if data[size] != 0:
            raise DataDamaged(path, "a block is compressed, which taskq never does", offset=offset)
        return data[:size]

    def blocks(self, start: bytes, stop: bytes | None, *, reverse: bool) -> Iterator[list[Change]]:
        """Yields the changes of the keys with `start <= key < stop`, one block at a time."""
        first = bisect_left(self._separators, start)
        end = None if stop is None else bisect_left(self._separators, stop) + 1
        handles = self.handles[first:end]
        with self._open() as file:
            for handle in reversed(handles) if reverse else handles:
                try:
                    changes = changes_in_block(self._verified_block(file, handle))
                except ValueError as error:
                    raise DataDamaged(self._path, str(error), offset=handle[0]) from error
                if stop is not None:
                    del changes[bisect_left(changes, (stop,)) :]
                del changes[: bisect_left(changes, (start,))]
                yield changes[::-1] if reverse else changes

    def verify(self) -> None:
        """Verifies all data blocks."""
        with self._open() as file:
            for handle in self.handles:
                self._verified_block(file, handle)


def _read_handle(data: bytes, offset: int) -> tuple[_Handle, int]:
    """Reads a handle, and returns it with the offset of the next byte."""
    start, offset = read_varint(data, offset)
    size, offset = read_varint(data, offset)
    return (start, size), offset


def data_blocks(path: Path, data: bytes) -> list[tuple[int, int]]:
    """Returns the (offset, size) of each data block in a table's content, in key order.

    Raises DataDamaged if the footer, the metaindex block or the index block is damaged.
    """
    return TableReader(path, len(data), data).handles


def check_table(path: Path) -> int:
    """Verifies the table at `path`, and returns the number of its data blocks.

    Raises DataDamaged for the first bad block, and OSError if the file cannot be read.
    """
    content = path.read_bytes()
    table = TableReader(path, len(content), content)
    table.verify()
    return len(table.handles)
