"""When writes leave, what they hold, and what becomes of refused ones."""

import asyncio
import random
from typing import Any

import pytest

from taskq.errors import ErrorCode, OutcomeUnknown, RequestRefused, refuse
from taskq.functions.output import AGAIN, LINE, PIECE, PROGRESS
from taskq.messages.output import (
    COMMAND_WEIGHT_MAX,
    LOST,
    PIECE_SIZE_MAX,
    WRITE_WEIGHT_MAX,
    Part,
    WriteOutput,
    weight_of,
)
from taskq.results import BatchReply
from taskq.worker.output import backlog as backlogs
from taskq.worker.output import sender as senders
from taskq.worker.output.backlog import Backlog
from taskq.worker.output.sender import OutputSender

LARGE = bytes(PIECE_SIZE_MAX)


def sent(backlog: Backlog, now: float) -> Any:
    write = backlog.take(now)
    backlog.answered(is_refused=False)
    return write


def test_a_lone_piece_leaves_at_once_and_the_next_after_the_interval() -> None:
    backlog = Backlog(bytes(16), 1)
    for now, due_at in (10, 10), (10.01, 10.05), (10.06, 10.1), (20, 20):
        backlog.add(PIECE, "", b"a", now)
        assert backlog.due_at == pytest.approx(due_at)
        sent(backlog, due_at + 0.005)


def test_only_the_last_progress_is_sent() -> None:
    backlog = Backlog(bytes(16), 1)
    for done in range(9):
        backlog.add(PROGRESS, "", (done, 9), 10 + done / 1000)
    assert backlog.due_at == 10
    assert sent(backlog, 10.01)[-3:] == (8, 9, [])


def test_an_outcome_waits_for_the_interval_only_behind_a_full_write() -> None:
    backlog, stored = Backlog(bytes(16), 1), []
    backlog.add(PIECE, "", b"a", 10)
    sent(backlog, 10)
    for _ in range(5):
        backlog.add(PIECE, "", LARGE, 10)
    backlog.when_stored(lambda: stored.append(True), is_urgent=True)
    assert backlog.due_at == 0
    sent(backlog, 10)
    assert backlog.due_at == pytest.approx(10.05)
    backlog.take(10.05)
    assert not stored
    backlog.answered(is_refused=False)
    assert stored


def test_dropping_keeps_what_tells_readers_to_discard(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(backlogs, "PIECES_WEIGHT_MAX", 1_000)
    backlog = Backlog(bytes(16), 1)
    backlog.add(AGAIN, "one", None, 0)
    for letter in b"abcdefgh":
        backlog.add(PIECE, "two", bytes([letter]) * 500, 0)
    assert sent(backlog, 0).parts == [Part("one", [], True), Part("two", [LOST, b"h" * 500])]


@pytest.mark.parametrize("seed", range(5))
def test_any_mixture_arrives_in_order_within_the_bounds(seed: int) -> None:
    chance, backlog = random.Random(seed), Backlog(bytes(16), 1)
    given: dict[int, list[Any]] = {PIECE: [], LINE: []}
    got: dict[int, list[Any]] = {PIECE: [], LINE: []}
    marks = []

    def mark(pieces: int, lines: int) -> None:
        assert len(got[PIECE]) >= pieces
        assert len(got[LINE]) >= lines
        marks.pop()

    def send() -> None:
        write = backlog.take(0)
        assert weight_of(write) <= WRITE_WEIGHT_MAX
        got[PIECE] += [(part.step, piece) for part in write.parts for piece in part.pieces]
        got[LINE] += [("", line) for line in write.lines]
        backlog.answered(is_refused=False)

    for number in range(2_000):
        kind = chance.choice([PIECE, PIECE, LINE])
        step = chance.choice("ab") if kind == PIECE else ""
        given[kind].append((step, LARGE if chance.random() < 0.01 else b"%d" % number))
        backlog.add(kind, *given[kind][-1], 0)
        if chance.random() < 0.02:
            marks.append(counts := (len(given[PIECE]), len(given[LINE])))
            backlog.when_stored(lambda counts=counts: mark(*counts), is_urgent=False)
        if chance.random() < 0.005:
            send()
    while backlog.has_waiting:
        send()
    assert (got, marks) == (given, [])


class Cluster:
    """Answers when the test says so. A token is also its task's id."""

    def __init__(self) -> None:
        self._asked: asyncio.Queue[tuple[WriteOutput, asyncio.Future[Any]]] = asyncio.Queue()
        self.sender = OutputSender(
            asyncio.get_running_loop(), self._ask, lambda token: token.to_bytes(16)
        )

    def _ask(self, command: WriteOutput) -> asyncio.Future[Any]:
        self._asked.put_nowait((command, future := asyncio.Future()))
        return future

    async def answer(self, *answers: Any) -> list[Any]:
        """Returns the writes of the next command. An answer is None, a code, or an exception."""
        command, future = await self._asked.get()
        answers = answers or (None,) * len(command.writes)
        if isinstance(answers[0], Exception):
            future.set_exception(answers[0])
        else:
            made = [[True, []] if one is None else [False, refuse(one, "no")] for one in answers]
            future.set_result(BatchReply(made))
        return command.writes


async def test_a_write_is_repeated_unchanged(monkeypatch: pytest.MonkeyPatch, caplog: Any) -> None:
    monkeypatch.setattr(senders, "PAUSE_SECS", 0)
    cluster = Cluster()
    for token in 1, 2, 3:
        cluster.sender.add(token, PIECE, "", b"a")
    first = await cluster.answer(OutcomeUnknown())
    for token in 1, 2, 3:
        cluster.sender.put(token, PIECE, "", b"b")
    ends = [cluster.sender.end(token) for token in (1, 2, 3)]
    assert await cluster.answer(None, ErrorCode.UNAVAILABLE, ErrorCode.STALE_TOKEN) == first
    assert await cluster.answer() == [first[1]]
    assert [end.done() for end in ends] == [False, False, True]
    last = [(one.token, one.sequence, one.parts[0].pieces) for one in await cluster.answer()]
    assert last == [(1, 2, [b"b"]), (2, 2, [b"b"])]
    await asyncio.gather(*ends)
    assert (cluster.sender.has_ended_runs, caplog.text) == (False, "")


async def test_large_backlogs_take_turns_and_stop_claims() -> None:
    cluster = Cluster()
    for token in range(10):
        for _ in range(30):
            cluster.sender.add(token, PIECE, "", LARGE)
        cluster.sender.end(token)
    assert cluster.sender.is_behind()
    commands = [await cluster.answer() for _ in range(3)]
    assert all(sum(map(weight_of, writes)) <= COMMAND_WEIGHT_MAX for writes in commands)
    assert [write.token for writes in commands for write in writes][:10] == [*range(10)]
    cluster.sender.close()
    assert not cluster.sender.is_behind()


async def test_refused_output_is_discarded_with_one_warning(caplog: Any) -> None:
    cluster = Cluster()
    for tokens in range(3), range(3, 6):
        for token in tokens:
            cluster.sender.add(token, PIECE, "", b"a")
        ends = [cluster.sender.end(token) for token in tokens]
        await cluster.answer(RequestRefused(ErrorCode.UNKNOWN_MESSAGE, "upgrade the cluster"))
        await asyncio.gather(*ends)
    assert caplog.text.count("upgrade the cluster") == 1


async def test_a_run_that_does_not_write_waits_for_nothing() -> None:
    sender = Cluster().sender
    assert (sender.may_have(1), sender.end(1)) == (False, None)
