"""What is recorded of queues, with a loop whose time the test moves."""

from typing import Any

import pytest

from cluster.history.recorder import QUEUES_PER_ROUND, Recorder
from cluster.history.series import QUEUE_COUNT_MAX, Point, Series, Slot
from taskq import commands
from taskq.commands import GetHistory
from taskq.errors import ErrorCode, refuse
from taskq.machine.machine import Machine
from taskq.machine.records.view import MemoryView
from tests.unit.server.memory_replica import WALL_MS, MemoryReplica
from tests.unit.server.virtual_loop import VirtualLoop


class Recorded:
    """A replica in memory and its recorder; a minute at a time."""

    def __init__(self) -> None:
        self.loop = VirtualLoop()
        self.replica = MemoryReplica(self.loop)
        self.ahead_secs = 0  # of this node's clock
        self.saved: list[Any] = []
        self.errors: list[BaseException] = []
        self.numbers = 0
        self._start = self.loop.time()
        self.start([])

    def start(self, slots: list[Slot]) -> None:
        """The node starts, with what it had recorded."""
        self.series = Series(slots)
        self.recorder = Recorder(
            self.replica, self.series, self.loop, self.wall, self.saved.append, self.errors.append
        )
        self.recorder.start()

    def wall(self) -> float:
        return WALL_MS / 1000 + self.loop.time() - self._start + self.ahead_secs

    def apply(self, *many: Any) -> list[Any]:
        """The answers to commands in an entry of their own."""
        answers: list[Any] = []

        class Sink:
            def deliver(self, _: Any, value: Any) -> None:
                answers.append(value)

        for command in many:
            self.replica.propose(command, Sink(), None)
        self.loop.advance(0.01)
        return answers

    def submit(self, queue: str, count: int = 1, **fields: Any) -> None:
        ids = range(self.numbers + 1, self.numbers + count + 1)
        self.numbers += count
        tasks = [commands.SubmitTask(n.to_bytes(16, "big"), queue, **fields) for n in ids]
        self.apply(*tasks)

    def minute(self) -> None:
        self.loop.advance(60)

    def points(self, queue: str = "") -> list[Point]:
        (one,) = self.series.answer(GetHistory([queue] if queue else []), None).series
        return [Point(*numbers) for numbers in zip(*one[1:], strict=True)]


def test_what_was_done_and_how_much_waits() -> None:
    rec = Recorded()
    rec.loop.advance(1)
    rec.submit("a", 5, max_retries=0)
    rec.submit("b")
    (claimed,) = rec.apply(commands.ClaimTask(b"w" * 16, 1, 1, ["a"], 3))
    first, second, _ = claimed.tasks
    rec.apply(
        commands.Ack(first.task_id, first.token),
        commands.TaskResult(second.task_id, second.token, False),
    )
    rec.minute()
    assert rec.points("a") == [Point(2, 1, 59, 5, 1, 1)]
    assert rec.points("b") == [Point(1, 0, 58, 1, 0, 0)]
    assert rec.points() == [Point(3, 1, 59, 6, 1, 1)]
    # A dead task that is deleted was submitted all the same.
    rec.apply(commands.DeleteDead([second.task_id]))
    rec.submit("a", delay_ms=10**9)
    rec.minute()
    assert rec.points("a")[1] == Point(3, 1, 119, 1, 0, 0)
    assert len(rec.saved) == 2
    assert not rec.errors


def test_the_age_counts_from_when_a_task_became_ready() -> None:
    rec = Recorded()
    rec.submit("a", delay_ms=100_000)
    rec.submit("a", priority=10)
    rec.minute()
    rec.apply(commands.PurgeQueue("a"))
    rec.submit("a", delay_ms=30_000, priority=10)
    rec.minute()
    rec.apply(commands.Advance())
    rec.submit("a", priority=255)
    rec.minute()
    ages = [point.oldest_secs for point in rec.points("a")]
    assert 50 <= ages[0] <= 60
    assert ages[1] == 0, "it is not ready yet"
    assert 40 <= ages[2] <= 60, "not those that it waited for its time"


def test_the_age_includes_the_time_before_a_start() -> None:
    rec = Recorded()
    rec.submit("a")
    rec.recorder.stop()
    rec.loop.advance(3_600)
    rec.start([])
    rec.minute()
    assert rec.points("a")[-1].oldest_secs >= 3_600


def test_many_queues_take_many_rounds_and_the_busiest_are_kept() -> None:
    rec = Recorded()
    count = 4 * QUEUES_PER_ROUND
    for number in range(count):
        rec.submit(f"q{number}", 2 if number % 10 == 0 else 1)
    rec.loop.advance(60)
    (slot,) = rec.series.slots
    assert len(slot.points) == QUEUE_COUNT_MAX + 1
    assert all(f"q{number}" in slot.points for number in range(0, count, 10))
    assert rec.points()[0].submitted == rec.points()[0].waiting == count + count // 10


def test_another_state_and_one_that_catches_up_are_left_out() -> None:
    rec = Recorded()
    rec.submit("a", 3)
    rec.minute()
    rec.replica.machine = Machine(MemoryView())
    rec.minute()
    assert len(rec.series.slots) == 1
    rec.minute()
    assert len(rec.series.slots) == 2
    rec.ahead_secs = 3_600  # so that its entries are those of an hour ago
    rec.submit("a", 100)
    rec.minute()
    assert len(rec.series.slots) == 2
    rec.minute()
    assert [point.submitted for point in rec.points("a")] == [3, 0, 0]


def test_nothing_is_looked_at_while_the_state_cannot_be_read_nor_after_the_end() -> None:
    rec = Recorded()
    rec.submit("a")
    rec.replica.closed = refuse(ErrorCode.UNAVAILABLE, "opening again")
    rec.minute()
    assert not rec.series.slots
    rec.replica.closed = None
    rec.loop.advance(70)
    assert not rec.series.slots, "what was done since the last look may be of any minute"
    rec.minute()
    assert len(rec.series.slots) == 1
    rec.recorder.stop()
    rec.minute()
    assert len(rec.series.slots) == 1


def test_a_state_that_cannot_be_read_is_told(monkeypatch: pytest.MonkeyPatch) -> None:
    rec = Recorded()
    rec.submit("a")
    rec.loop.advance(1)
    rec.submit("a")  # the time of the first one is in a record now
    error = OSError("damaged")

    def damaged(*_: object) -> None:
        raise error

    monkeypatch.setattr(MemoryView, "scan", damaged)
    rec.minute()
    assert rec.errors == [error]
