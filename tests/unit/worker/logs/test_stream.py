"""What a task prints can break nothing, and a task cannot break it."""

import os

import pytest

from taskq.worker.logs.stream import sturdy_stream


@pytest.mark.parametrize("buffered", [False, True])
def test_it_stays_open_and_drops_what_nobody_takes(buffered: bool) -> None:
    reader, writer = os.pipe()
    stream = sturdy_stream(writer, line_buffered=buffered)
    for line in "one\n", "two ä\n":
        stream.write(line)
        stream.close()
    assert os.read(reader, 100) == "one\ntwo ä\n".encode()
    os.close(reader)
    stream.write("nobody reads this\n" * 10_000)
    stream.flush()
    os.close(writer)
    stream.write("nor this\n")
    stream.flush()
    assert not stream.closed


def test_a_line_that_is_printed_in_parts_is_written_whole() -> None:
    reader, writer = os.pipe()
    stream = sturdy_stream(writer, line_buffered=True)
    stream.write("the beginning")
    os.write(writer, b"a line of another process\n")
    print(" and", "the end", file=stream)
    assert os.read(reader, 100) == b"a line of another process\nthe beginning and the end\n"
    os.close(reader)
    os.close(writer)
