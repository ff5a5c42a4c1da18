"""Reads a backup file from beginning to end, and checks it.

Each record is checked before it is returned. That the file is complete is known only when the end
is reached.
"""

from __future__ import annotations

import hashlib
from collections.abc import Iterator
from typing import BinaryIO

from taskq.backup.file_format import (
    BODY_SIZE_MAX,
    CHUNK,
    END,
    FORMAT,
    HEAD,
    MAGIC,
    RECORD,
    START,
    Head,
    NotWhole,
    decode_end,
    decode_head,
    matches,
)


class BackupReader:
    """Reads `head` at once, and the rest by `chunks`. `size`: bytes read so far. `sha256`: that of
    the whole file in hex, when its end was reached.

    Raises NotWhole if the file is not a backup, is cut or changed, or has a later format, and
    OSError.
    """

    def __init__(self, file: BinaryIO) -> None:
        self._file = file
        self._sha = hashlib.sha256()
        self.size = 0
        self.sha256 = ""
        start = self._take(len(START))
        if not start.startswith(MAGIC):
            raise NotWhole("this is not a taskq backup")
        version = int.from_bytes(start[len(MAGIC) :], "big")
        if version != FORMAT:
            raise NotWhole(
                f"this is a backup of format {version}, and this version reads format {FORMAT}"
            )
        kind, body = self._record()
        if kind != HEAD:
            raise NotWhole(f"the file begins with a record {kind!r} instead of its head")
        self.head: Head = decode_head(body)

    def chunks(self) -> Iterator[bytes]:
        """All chunks, in order. Only when it ends without an error is the backup known to be
        complete.
        """
        count = size = 0
        while True:
            before = self._sha.digest()
            at = self.size
            kind, body = self._record()
            if kind == END:
                break
            if kind != CHUNK or not body:
                raise NotWhole(f"there is an unexpected record {kind!r} at byte {at}")
            count += 1
            size += len(body)
            yield body
        if decode_end(body) != (count, size, before):
            raise NotWhole("the checksums at the end do not match the file")
        if self._file.read(1):
            raise NotWhole(f"there is more data after the end, at byte {self.size}")
        self.sha256 = self._sha.hexdigest()

    def _record(self) -> tuple[bytes, bytes]:
        at = self.size
        kind, size, crc = RECORD.unpack(self._take(RECORD.size))
        if size > BODY_SIZE_MAX:
            raise NotWhole(f"the record at byte {at} is damaged")
        body = self._take(size)
        if not matches(kind, body, crc):
            raise NotWhole(f"the record at byte {at} does not match its checksum")
        return kind, body

    def _take(self, size: int) -> bytes:
        data = self._file.read(size)
        self.size += len(data)
        if len(data) < size:
            raise NotWhole(f"the file is truncated at byte {self.size}")
        self._sha.update(data)
        return data
