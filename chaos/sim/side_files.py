"""Simulates the append-only files that a node stores next to LevelDB: entry files and volumes."""

import errno
from collections.abc import Callable, Iterable
from pathlib import Path


class SimSideFiles:
    """Implements `SideFiles` in memory. A write that fails leaves half of its bytes.

    - `pattern`: the path of a file, with `{}` in place of its number.
    - `contents`: the files by number. They belong to the disk, and outlive the process.
    - `before_write`: is called with the size of each write, and raises if that fails.
    - `before_read`: is called for each read, and raises if that fails.
    """

    def __init__(
        self,
        pattern: str,
        contents: dict[int, bytearray],
        before_write: Callable[[int], None],
        before_read: Callable[[], None] = lambda: None,
    ) -> None:
        self._before_read = before_read
        self._pattern = pattern
        self._contents = contents
        self._before_write = before_write
        self._current = bytearray()

    def path(self, number: int) -> Path:
        return Path(self._pattern.format(number))

    def numbers(self) -> set[int]:
        return set(self._contents)

    def create(self, number: int) -> None:
        self._before_write(0)
        assert number not in self._contents
        self._current = bytearray()
        self._contents[number] = self._current

    def append(self, parts: Iterable[bytes]) -> None:
        data = b"".join(parts)
        try:
            self._before_write(len(data))
        except OSError:
            self._current += data[: len(data) // 2]
            raise
        self._current += data

    def _content(self, number: int) -> bytearray:
        self._before_read()
        if number not in self._contents:
            raise FileNotFoundError(errno.ENOENT, "no such file")
        return self._contents[number]

    def size(self, number: int) -> int:
        return len(self._content(number))

    def read(self, number: int, offset: int, size: int) -> bytes:
        return bytes(self._content(number)[offset : offset + size])

    def remove(self, number: int) -> None:
        self._before_write(0)
        self._contents.pop(number, None)

    def close(self) -> None:
        """Does nothing, because there is no file descriptor."""
