"""A log that nobody reads takes nothing; when it is read again, only the node's lines are kept."""

import fcntl
import os
from pathlib import Path

import pytest

from chaos.live.log_faults import UnreadLog

# More than a pipe has at first. Bytes.
ROOM_SIZE = 1 << 18


def test_it_is_full_and_what_comes_later_is_kept(tmp_path: Path) -> None:
    path = tmp_path / "node.log"
    path.write_text("before\n")
    log = UnreadLog(path)
    os.set_blocking(log.writer, False)
    with pytest.raises(BlockingIOError):
        os.write(log.writer, b"x")
    fcntl.fcntl(log.writer, fcntl.F_SETPIPE_SZ, ROOM_SIZE)
    os.write(log.writer, b"after\n")
    log.close_writer()
    log.read_on()
    assert path.read_text() == "before\nafter\n"
