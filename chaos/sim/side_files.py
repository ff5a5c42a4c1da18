"""Simulates the append-only files that a node stores next to LevelDB."""

from __future__ import annotations

import errno
from collections.abc import Callable


class SimSideFiles:
    """Implements `SideFiles` in memory. A write that fails leaves half of its bytes.

    - `contents`: the files by number. They belong to the disk, and outlive the process.
    - `before_write`: is called with the size of each write, and raises if that fails.
    """

    def __init__(self, contents: dict[int, bytearray], before_write: Callable[[int], None]) -> None:
        self._contents = contents
        self._before_write = before_write
        self._current = bytearray()

    def numbers(self) -> set[int]:
        return set(self._contents)

    def create(self, number: int) -> None:
        self._before_write(0)
        assert number not in self._contents
        self._current = bytearray()
        self._contents[number] = self._current

    def append(self, parts: list[bytes]) -> None:
        data = b"".join(parts)
        try:
            self._before_write(len(data))
        except OSError:
            self._current += data[: len(data) // 2]
            raise
        self._current += data

    def read(self, number: int, offset: int, size: int) -> bytes:
        if number not in self._contents:
            raise FileNotFoundError(errno.ENOENT, "no such file")
        return bytes(self._contents[number][offset : offset + size])

    def remove(self, number: int) -> None:
        self._before_write(0)
        self._contents.pop(number, None)

    def close(self) -> None:
        """Does nothing, because there is no file descriptor."""
