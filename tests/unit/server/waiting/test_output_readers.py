"""Readers of output at a node: what wakes them, barriers, keys, and a full disk."""

import pytest

from taskq import commands
from taskq.errors import ErrorCode, Refusal, refuse
from taskq.messages.output import Part, ReadLog, ReadOutput, Write, WriteOutput
from taskq.results import TaskState
from tests.unit.server.access.test_scope import OUR_LEASED, THEIR_LEASED, Alone, Behind, Filled
from tests.unit.server.rig import task_id

OURS, THEIRS, WAIT_MS = task_id(OUR_LEASED), task_id(THEIR_LEASED), 10_000


@pytest.fixture(params=[Alone, Behind])
def filled(request):
    return Filled(request.param())


def write(filled, sequence, *pieces, **fields):
    parts = [Part("", list(pieces))] if pieces else []
    filled.ask(WriteOutput([Write(OURS, filled.token(OUR_LEASED), sequence, parts, **fields)]))


def test_a_reader_is_woken_by_pieces_by_the_end_and_by_progress_if_it_asks(filled):
    reader = filled.node.peer("mail producer")

    def answered(*asked):
        filled.node.settle()
        return [reader.answer(one) for one in asked]

    words, bar = reader.send(ReadOutput(OURS, 0, 0, WAIT_MS), ReadOutput(OURS, 0, 0, WAIT_MS, 0))
    write(filled, 1, lines=[b"line"])
    assert answered(words, bar) == [None, None]
    write(filled, 2, progress=1)
    assert [page and page.progress for page in answered(words, bar)] == [None, 1]
    write(filled, 3, b"a")
    (page,) = answered(words)
    assert [entry.data for entry in page.entries] == [b"a"]
    (rest,) = reader.send(ReadOutput(OURS, page.after, page.origin, WAIT_MS))
    assert answered(rest) == [None]
    filled.ask(commands.CancelTask(OURS, force=True))
    assert answered(rest)[0].state == TaskState.CANCELLED


def test_a_reader_that_goes_on_needs_no_barrier():
    filled, barriers = Filled(Alone()), []
    write(filled, 1, b"a", b"b")
    origin, replica = filled.ask(ReadOutput(OURS)).origin, filled.node.rig.replica
    real = replica.read_barrier
    replica.read_barrier = lambda *args: (barriers.append(args), real(*args))

    def barriers_of(*fields):
        barriers.clear()
        filled.ask(ReadOutput(OURS, *fields))
        return len(barriers)

    assert barriers_of(1, origin, WAIT_MS) == 0
    assert barriers_of(1, origin) == barriers_of(3, origin, WAIT_MS) == 1
    assert barriers_of(1, origin + 1, WAIT_MS) == barriers_of(1, origin, WAIT_MS, 1) == 1
    filled.ask(commands.CancelTask(OURS, force=True))
    assert barriers_of(1, origin, WAIT_MS) == 1


def test_the_output_of_another_queue_is_not_there(filled):
    runs = [(OURS, filled.token(OUR_LEASED)), (THEIRS, filled.token(THEIR_LEASED))]
    command = WriteOutput([Write(*run, 1, [Part("", [b"a"])]) for run in runs])
    assert [is_ok for is_ok, _ in filled.ask(command).answers] == [True, False]
    assert filled.node.ask(filled.root, ReadOutput(THEIRS)).entries == []
    filled.node.ask(filled.root, command)
    origin = filled.node.ask(filled.root, ReadOutput(THEIRS)).origin
    for question in (ReadLog(THEIRS), ReadOutput(THEIRS), ReadOutput(THEIRS, 1, origin, WAIT_MS)):
        assert filled.ask(question).code == "NOT_FOUND"
    assert isinstance(filled.node.ask(filled.node.peer("mail producer"), command), Refusal)


def test_at_a_full_disk_readers_get_a_gap_and_the_run_goes_on():
    filled = Filled(Alone())
    write(filled, 1, b"a")
    filled.node.rig.replica.growth_refused = lambda: refuse(ErrorCode.DISK_FULL, "full")
    write(filled, 2, b"b", b"c", lines=[b"line"], progress=5)
    page = filled.ask(ReadOutput(OURS))
    assert ([entry.kind for entry in page.entries], page.progress) == (["piece", "gap"], 5)
    assert [line.data for line in filled.ask(ReadLog(OURS)).lines] == [b""]
