"""`stream` and `logs` of all four handles, on the broker in memory."""

import asyncio
import copy

import pytest

import taskq
from taskq.messages.output import Part, Write, WriteOutput
from taskq.testing import Broker


class Running:
    def __init__(self, broker):
        self.broker, self.client = broker, broker.client()
        self.handle, self.worker = self.client.submit("q"), self.client.worker()
        (self.run,) = self.worker.claim(["q"])
        self.sequence = 0

    def write(self, *pieces, **fields):
        self.sequence += 1
        write = Write(*self.run[:2], self.sequence, [Part("", list(pieces))], **fields)
        self.client.call(WriteOutput([write]))


@pytest.fixture
def task():
    with Broker() as broker:
        yield Running(broker)


def test_a_stream_goes_on_after_an_item_a_cursor_or_a_number(task):
    task.write(b"a", "é".encode(), b"c", progress=3, progress_of=4)
    task.worker.complete(task.run)
    stream = task.handle.stream()
    first = copy.deepcopy(next(stream))
    for after in (first, first.cursor, stream.cursor, 1, "1"):
        assert "".join(task.handle.stream(after=after)) == "éc"
    assert list(task.handle.stream(2, progress=True)) == ["c", taskq.Progress(3, 4)]
    status = task.handle.status()
    assert (status.progress, status.has_output, status.has_log) == (
        taskq.Progress(3, 4),
        True,
        False,
    )
    with pytest.raises(taskq.RequestRefused, match="beyond the end"):
        next(task.handle.stream(4))


def test_a_late_reader_gets_thousands_of_lines(task):
    texts = [f"{number:059}\n" for number in range(4_000)]
    for half in (texts[:2_000], texts[2_000:]):
        task.write(*map(str.encode, half))
        task.write(lines=[text.encode() for text in half])
    task.worker.complete(task.run)
    assert list(task.handle.stream()) == texts
    assert [line.text for line in task.handle.logs().lines] == texts


@pytest.mark.parametrize("after", [-1, "a word", "1-", 2**63, True, 1.0])
def test_a_bad_place_is_refused_at_once(task, after):
    with pytest.raises((TypeError, ValueError), match="after: "):
        task.handle.stream(after)


def test_a_stream_ends_with_a_dead_task_and_not_with_a_deleted_one(task):
    task.write(b"a")
    task.worker.fail(task.run, "no", retry=False)
    stream = task.handle.stream()
    assert (list(stream), stream.state) == (["a"], taskq.TaskState.DEAD)
    task.client.delete_dead([task.handle.id])
    with pytest.raises(taskq.NotFound):
        next(task.handle.stream())


def test_a_timeout_comes_after_what_was_written(task):
    task.write(b"a")
    stream = task.handle.stream(timeout=0)
    assert next(stream) == "a"
    with pytest.raises(TimeoutError, match="has not ended"):
        next(stream)


def test_a_slow_reader_gets_the_rest_of_a_task_that_has_ended(task):
    task.write(b"a")
    stream = task.handle.stream(timeout=0)
    assert next(stream) == "a"
    task.write(b"b")
    with pytest.raises(TimeoutError):
        next(stream)
    task.write(b"c")
    task.worker.complete(task.run)
    assert list(stream) == ["b", "c"]


async def test_coroutines_follow_a_running_task(task):
    app = taskq.App(task.broker.url)
    async with task.broker.async_client() as client:
        handles = client.task(task.handle.id), app.handle(task.handle.id), task.handle
        streams = [handle.stream() for handle in handles]
        for piece in "ab":
            waiting = [asyncio.ensure_future(anext(stream)) for stream in streams]
            await asyncio.to_thread(task.write, piece.encode(), lines=[piece.encode(), b""])
            assert await asyncio.gather(*waiting) == [piece] * 3
        task.worker.complete(task.run)
        assert [item for stream in streams async for item in stream] == []
        log = await handles[0].logs(1)
    assert [line.text for line in log.lines] == [
        "a",
        "(lines were lost here)",
        "b",
        log.lines[1].text,
    ]
    assert (handles[1].logs(), task.handle.logs(2)) == (log, taskq.TaskLog(()))
