"""A log that nobody reads keeps nobody: lines are dropped, and counted where they are missing."""

import errno
import os
import threading
from collections.abc import Callable

import pytest

from cluster import line_writer
from cluster.line_writer import WAITING_SIZE_MAX, LineWriter

PATIENCE_SECS = 20.0
LINE = b"x" * 999 + b"\n"


def dropped(count: int) -> bytes:
    return b"%d missing\n" % count


def read_until(number: int, ends: Callable[[bytes], bool]) -> bytes:
    found = b""
    while not ends(found):
        found += os.read(number, 1 << 16)
    return found


def test_a_stuck_reader_gets_what_waited_and_the_number_of_the_rest() -> None:
    reader, stream = os.pipe()
    writer = LineWriter(stream, dropped)
    count = 3 * WAITING_SIZE_MAX // len(LINE)
    for _ in range(count):
        writer.put(LINE)
    writer.flush(0.01)  # does not wait for the reader
    found = read_until(reader, lambda found: found.endswith(b"missing\n"))
    *lines, last = found.splitlines(keepends=True)
    assert set(lines) == {LINE}
    assert last == dropped(count - len(lines))
    writer.put(b"later\n")
    assert read_until(reader, lambda found: b"\n" in found) == b"later\n"


class Stream:
    """Refuses writes while `error` is set, and takes `room` more bytes."""

    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.content = b""
        self.error = 0
        self.room = 1 << 30
        monkeypatch.setattr(line_writer.os, "write", self.write)

    def write(self, _number: int, data: memoryview) -> int:
        if self.error or not self.room:
            raise OSError(self.error or errno.ENOSPC, "refused")
        taken = bytes(data[: self.room])
        self.content += taken
        self.room -= len(taken)
        return len(taken)


@pytest.mark.parametrize("error", [errno.EPIPE, errno.ENOSPC, errno.EIO])
def test_lines_that_are_refused_are_counted(monkeypatch: pytest.MonkeyPatch, error: int) -> None:
    stream = Stream(monkeypatch)
    writer = LineWriter(7, dropped)
    stream.error = error
    for _ in range(5):
        writer.put(b"lost\n")
        writer.flush(PATIENCE_SECS)
    stream.error = 0
    writer.put(b"taken\n")
    writer.flush(PATIENCE_SECS)
    assert stream.content == b"taken\n5 missing\n"


def test_a_line_that_was_cut_does_not_spoil_the_next(monkeypatch: pytest.MonkeyPatch) -> None:
    stream = Stream(monkeypatch)
    writer = LineWriter(7, dropped)
    stream.room = 3
    writer.put(b"too long\n")
    writer.flush(PATIENCE_SECS)
    stream.room = 1 << 20
    writer.put(b"next\n")
    writer.flush(PATIENCE_SECS)
    assert stream.content == b"too\nnext\n1 missing\n"


def test_a_line_larger_than_the_queue_does_not_end_the_log(tmp_path) -> None:
    lines = [b"x" * WAITING_SIZE_MAX + b"\n", b"next\n"]
    path = tmp_path / "log"
    with path.open("wb") as stream:
        writer = LineWriter(stream.fileno(), dropped)
        for line in lines:
            writer.put(line)
            writer.flush(PATIENCE_SECS)
    assert path.read_bytes().splitlines(keepends=True) == lines


def test_a_stream_that_others_made_non_blocking_is_waited_for() -> None:
    reader, stream = os.pipe()
    os.set_blocking(stream, False)
    writer = LineWriter(stream, dropped)
    for _ in range(200):
        writer.put(LINE)
    found: list[bytes] = []
    size = 200 * len(LINE)
    reading = threading.Thread(
        target=lambda: found.append(read_until(reader, lambda found: len(found) == size))
    )
    reading.start()
    reading.join(PATIENCE_SECS)
    assert found == [LINE * 200]
