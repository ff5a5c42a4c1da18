"""Writes a backup, which gets its name only when it is complete and durable.

After an interruption nothing has the final name. What was written is removed, unless the process
was killed.
"""

from __future__ import annotations

import hashlib
import sys
from pathlib import Path
from typing import Self

from taskq.backup.file_format import (
    CHUNK,
    END,
    HEAD,
    START,
    Head,
    encode_end,
    encode_head,
    pack_record,
)
from taskq.backup.folder import NewFile
from taskq.backup.store import Sink


class BackupWriter:
    """A context manager. `path`: a file, a `Sink`, or None for standard output. `size`: bytes
    written so far.

    Raises FileExistsError if the file exists and `overwrite` is false, OSError and StoreError.
    Without a call of `finish` the backup is removed at the end of the block.
    """

    def __init__(self, path: Path | Sink | None, *, overwrite: bool = False) -> None:
        self._sha = hashlib.sha256()
        self._count = self._body_size = 0
        self.size = 0
        self._sink: Sink
        if isinstance(path, Path):
            self._sink = NewFile(path, overwrite=overwrite)
        else:
            self._sink = _StandardOutput() if path is None else path

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._sink.close()

    def begin(self, head: Head, size: int = 0) -> None:
        """Writes the head. `size`: about how many bytes will follow."""
        self._sink.expect(size)
        self._write(START)
        self._record(HEAD, encode_head(head))

    def add(self, chunk: bytes) -> None:
        """Writes a chunk."""
        self._count += 1
        self._body_size += len(chunk)
        self._record(CHUNK, chunk)

    def finish(self) -> str:
        """Writes the end and gives the backup its name. Returns the SHA-256 of the whole file in
        hex. Raises FileExistsError if a file of this name was made meanwhile."""
        self._record(END, encode_end(self._count, self._body_size, self._sha.digest()))
        self._sink.commit()
        return self._sha.hexdigest()

    def _record(self, kind: bytes, body: bytes) -> None:
        self._write(pack_record(kind, body))
        self._write(body)

    def _write(self, data: bytes) -> None:
        self._sink.write(data)
        self._sha.update(data)
        self.size += len(data)


class _StandardOutput:
    """A `Sink` that cannot take back what it was given."""

    def expect(self, size: int) -> None:
        pass

    def write(self, data: bytes) -> None:
        sys.stdout.buffer.write(data)

    def commit(self) -> None:
        sys.stdout.buffer.flush()

    def close(self) -> None:
        pass
