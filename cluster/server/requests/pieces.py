"""Requests that do not go to the state or the log in one piece.

A request that reads a thousand tasks from the disk would keep the loop for a tenth of a second, and
longer while the state is being written. So long listings, commands on many dead letters and actions
on a filter are carried out piece by piece, and other requests are answered in between. Of a batch
whose members are refused before the log, only the others are proposed.

The client notices none of this: it gets one answer, in the order of its request.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Any

from cluster.server.requests.replica import ReplicaPort
from cluster.server.requests.requester import Requester, Tag
from cluster.sinks import Sink
from taskq import commands
from taskq.errors import ErrorCode, Refusal
from taskq.limits import MIB
from taskq.machine.selection import TaskSelection
from taskq.messages.actions import Acted, Action, ActOnIds
from taskq.primitives.packing import pack_array
from taskq.results import BatchReply, QueuePage, TaskPage

PIECE_COUNT = 200
PAGED = (commands.ListTasks, commands.ListDead, commands.ListQueues)
_BATCHED = (commands.DeleteDead, commands.RedriveDead)
# A page gets no further piece that would make it larger. It is far below the size of a frame.
_PAGE_SIZE_MAX = 4 * MIB


def propose(replica: ReplicaPort, command: Any, sink: Sink, tag: Any) -> None:
    """As `replica.propose`, in pieces if the command needs them."""
    if type(command) in _BATCHED:
        _DeadLetterBatch(replica, command, sink, tag).propose()
    else:
        replica.propose(command, sink, tag)


def propose_allowed(
    replica: ReplicaPort,
    refusals: Sequence[Refusal | None],
    session: Requester,
    tag: Tag,
    command: Any,
) -> None:
    """Proposes the members of a batch that have no refusal. An atomic batch is refused whole."""
    if getattr(command, "atomic", False) and any(refusals):
        session.deliver(tag, next(filter(None, refusals)))
        return
    members = command[0]
    kept = [member for member, no in zip(members, refusals, strict=True) if no is None]
    sink = _PartialBatch(session, tag, refusals)
    if kept:
        propose(replica, type(command)(kept, *command[1:]), sink, None)
    else:
        sink.deliver(None, BatchReply([]))


class PagedRead:
    """A page of tasks or queues that is being read. `question` asks for its next piece."""

    def __init__(self, question: Any) -> None:
        self._wanted = question.limit
        self._rows: list[Any] = []
        self._size = 0
        self.question = question._replace(limit=PIECE_COUNT)

    def add(self, piece: TaskPage | QueuePage | Refusal) -> TaskPage | QueuePage | Refusal | None:
        """Takes the answer to `question`. Returns the page, or None if it needs another piece."""
        if isinstance(piece, Refusal):
            return piece
        rows, after = piece
        self._size += len(pack_array(rows))
        if self._rows and self._size > _PAGE_SIZE_MAX:
            return type(piece)(self._rows, self.question.after)
        self._rows += rows
        left = self._wanted - len(self._rows)
        if not left or after is None or len(rows) < self.question.limit:
            return type(piece)(self._rows, after)
        self.question = self.question._replace(after=after, limit=min(left, PIECE_COUNT))
        return None


class _DeadLetterBatch:
    """Proposes the pieces of a command on dead letters, each when the one before is answered."""

    def __init__(self, replica: ReplicaPort, command: Any, sink: Sink, tag: Any) -> None:
        self._replica = replica
        self._command = command
        self._sink = sink
        self._tag = tag
        self._answers: list[Any] = []

    def propose(self) -> None:
        """Proposes the next piece."""
        ids = self._command.task_ids[len(self._answers) :][:PIECE_COUNT]
        self._replica.propose(self._command._replace(task_ids=ids), self, None)

    def deliver(self, _: Any, value: BatchReply | Refusal) -> None:
        """Takes the answer to a piece."""
        if isinstance(value, Refusal):
            if self._answers:
                value = Refusal(ErrorCode.UNAVAILABLE.value, value.message, 0, True)
            self._sink.deliver(self._tag, value)
            return
        self._answers += value.answers
        if len(self._answers) < len(self._command.task_ids):
            self.propose()
        else:
            self._sink.deliver(self._tag, BatchReply(self._answers))


class _PartialBatch:
    """Waits for the answers to the proposed members of a batch."""

    __slots__ = ("_refusals", "_session", "_tag")

    def __init__(self, session: Requester, tag: Tag, refusals: Sequence[Refusal | None]) -> None:
        self._session = session
        self._tag = tag
        self._refusals = refusals

    def deliver(self, _: Any, value: Any) -> None:
        """Puts refusals and answers in the order of the batch."""
        if not isinstance(value, Refusal):
            answers = iter(value.answers)
            value = BatchReply(
                [next(answers) if no is None else [False, no] for no in self._refusals]
            )
        self._session.deliver(self._tag, value)


class Acting:
    """Carries out an `ActOnTasks` on the leader: proposes its entries, each after the one before.

    `ask(question, scope)` reads the state. `cannot_read(command, error)` returns the refusal for a
    read that raised.
    """

    def __init__(
        self,
        replica: ReplicaPort,
        session: Requester,
        tag: Tag,
        ask: Callable[[Any, Any], Any],
        cannot_read: Callable[[Any, Exception], Refusal],
    ) -> None:
        self._replica = replica
        self._session = session
        self._tag = tag
        self._cannot_read = cannot_read
        scope = tag.request.scope
        self._selection = TaskSelection(tag.request.command, lambda one: ask(one, scope), scope)

    def go_on(self) -> None:
        """Proposes the next entry, or answers."""
        replica, command = self._replica, self._tag.request.command
        step: ActOnIds | Acted | Refusal
        try:
            step = self._selection.step(replica.machine)
        except Exception as error:  # noqa: BLE001  # handed on
            step = self._cannot_read(command, error)
        if not isinstance(step, ActOnIds):
            self._answer(step)
        elif command.action == Action.REDRIVE and (refusal := replica.growth_refused()):
            self._answer(refusal)
        else:
            replica.propose(step, self, None)

    def deliver(self, _: None, value: Acted | Refusal) -> None:
        """Takes the result of an entry."""
        if isinstance(value, Refusal):
            self._answer(value)
        else:
            self._selection.add(value)
            self.go_on()

    def _answer(self, value: Acted | Refusal) -> None:
        if isinstance(value, Refusal) and self._selection.has_acted:
            value = Refusal(ErrorCode.UNAVAILABLE.value, value.message, 0, True)
        self._session.deliver(self._tag, value)
