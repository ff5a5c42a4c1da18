"""Splits large requests into pieces, so that other requests can be answered in between.

Reading a thousand tasks from disk would block the event loop for a tenth of a second or more. So
long listings, commands on many dead letters and bulk actions are executed piece by piece. This
module also splits batches in which some members are refused. In every case the client receives a
single answer, in the order of its request.

The result of a proposed command arrives later at a *sink*, through the call `sink.deliver(tag,
result)`. The *tag* tells the sink which request the result is for.
"""

from collections.abc import Callable, Sequence
from typing import Any, Protocol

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

# The maximum number of tasks or queues in one piece.
PIECE_COUNT = 200
# The listings that are read in pieces.
PAGED = (commands.ListTasks, commands.ListDead, commands.ListQueues)
# The commands that are proposed in pieces.
_BATCHED = (commands.DeleteDead, commands.RedriveDead)
# A page ends early if the next piece would take it over this size. So it easily fits in a frame.
_PAGE_SIZE_MAX = 4 * MIB


class Proposer(Protocol):
    """Adds commands to the log."""

    def propose(self, command: Any, sink: Sink, tag: object) -> None:
        """Proposes a command, and delivers its result once."""


def propose(replica: Proposer, command: Any, sink: Sink, tag: object) -> None:
    """Proposes a command like `replica.propose`, in pieces if necessary."""
    if type(command) in _BATCHED:
        _DeadLetterBatch(replica, command, sink, tag).propose()
    else:
        replica.propose(command, sink, tag)


def propose_allowed(
    replica: Proposer,
    refusals: Sequence[Refusal | None],
    session: Requester,
    tag: Tag,
    command: Any,
) -> None:
    """Proposes the members of a batch whose item in `refusals` is None.

    An atomic batch is refused entirely if any member is refused.
    """
    if getattr(command, "atomic", False) and any(refusals):
        first_refusal = next(filter(None, refusals))
        session.deliver(tag, first_refusal)
        return
    members = command[0]  # the first field of every batch is its list of members
    allowed = [member for member, refusal in zip(members, refusals, strict=True) if refusal is None]
    if allowed and len(allowed) == len(members):
        propose(replica, command, session, tag)  # the leader orders commands by their sink
        return
    sink = PartialBatch(session, tag, refusals)
    if allowed:
        reduced_batch = type(command)(allowed, *command[1:])
        # The sink ignores the tag, but the leader reads the request's size from it.
        propose(replica, reduced_batch, sink, tag)
    else:
        sink.deliver(None, BatchReply([]))


class PagedRead:
    """Assembles a page of tasks or queues. `question` is the query for the next piece."""

    def __init__(self, question: Any) -> None:
        self._wanted = question.limit
        self._rows: list[Any] = []
        self._size = 0
        self.question = question._replace(limit=PIECE_COUNT)

    def add(self, piece: TaskPage | QueuePage | Refusal) -> TaskPage | QueuePage | Refusal | None:
        """Adds the answer to `question`. Returns the page, or None if more pieces are needed."""
        if isinstance(piece, Refusal):
            return piece
        rows, after = piece  # `after` is the cursor for the next piece, or None at the end
        self._size += len(pack_array(rows))
        if self._rows and self._size > _PAGE_SIZE_MAX:
            # Leave this piece out. The old cursor makes the client's next page begin with it.
            return type(piece)(self._rows, self.question.after)
        self._rows += rows
        remaining = self._wanted - len(self._rows)
        # Stop if the page is full, the listing has ended, or this piece was cut short.
        if not remaining or after is None or len(rows) < self.question.limit:
            return type(piece)(self._rows, after)
        self.question = self.question._replace(after=after, limit=min(remaining, PIECE_COUNT))
        return None


class _DeadLetterBatch:
    """Proposes a command on dead letters in pieces, one piece at a time."""

    def __init__(self, replica: Proposer, command: Any, sink: Sink, tag: object) -> None:
        self._replica = replica
        self._command = command
        self._sink = sink
        self._tag = tag
        self._answers: list[Any] = []

    def propose(self) -> None:
        """Proposes the next piece."""
        start = len(self._answers)
        ids = self._command.task_ids[start : start + PIECE_COUNT]
        self._replica.propose(self._command._replace(task_ids=ids), self, None)

    def deliver(self, _: object, value: BatchReply | Refusal) -> None:
        """Receives the result of a piece, and then proposes the next piece or answers."""
        if isinstance(value, Refusal):
            if self._answers:
                value = _partly_executed(value)
            self._sink.deliver(self._tag, value)
            return
        self._answers += value.answers
        if len(self._answers) < len(self._command.task_ids):
            self.propose()
        else:
            self._sink.deliver(self._tag, BatchReply(self._answers))


class PartialBatch:
    """The sink for a batch of which only some members were proposed."""

    __slots__ = ("_refusals", "_sink", "_tag")

    def __init__(self, sink: Sink, tag: object, refusals: Sequence[Refusal | None]) -> None:
        self._sink = sink
        self._tag = tag
        self._refusals = refusals

    def deliver(self, _: object, value: Any) -> None:
        """Merges the answers with the refusals in the original order, and answers the client."""
        if not isinstance(value, Refusal):
            answers = iter(value.answers)
            merged: list[Any] = []  # an [accepted, result] pair for each member
            for refusal in self._refusals:
                if refusal is None:
                    merged.append(next(answers))
                else:
                    merged.append([False, refusal])
            value = BatchReply(merged)
        self._sink.deliver(self._tag, value)


class BulkAction:
    """Executes a bulk action (`ActOnTasks`) on the leader, one log entry at a time.

    - `ask(query, scope)`: reads the state, limited to the queues that `scope` permits.
    - `cannot_read(command, error)`: reports a failed read, and returns the refusal for it.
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
        self._selection = TaskSelection(tag.request.command, lambda query: ask(query, scope), scope)

    def propose_next(self) -> None:
        """Proposes the action for the next group of tasks, or answers if none is left."""
        replica = self._replica
        command = self._tag.request.command
        step: ActOnIds | Acted | Refusal  # the next command, the final reply, or an error
        try:
            step = self._selection.step(replica.machine)
        except Exception as error:  # noqa: BLE001  # reported to the node
            step = self._cannot_read(command, error)
        if not isinstance(step, ActOnIds):
            self._answer(step)
            return
        refusal = None
        if command.action == Action.REDRIVE:
            # Resubmitting dead letters needs space, so it is refused if the disk is nearly full.
            refusal = replica.growth_refused()
        if refusal is not None:
            self._answer(refusal)
        else:
            replica.propose(step, self, None)

    def deliver(self, _: None, value: Acted | Refusal) -> None:
        """Receives the result for one group of tasks, and continues unless it is a refusal."""
        if isinstance(value, Refusal):
            self._answer(value)
        else:
            self._selection.add(value)
            self.propose_next()

    def _answer(self, value: Acted | Refusal) -> None:
        if isinstance(value, Refusal) and self._selection.has_acted:
            value = _partly_executed(value)
        self._session.deliver(self._tag, value)


def _partly_executed(refusal: Refusal) -> Refusal:
    """Turns a refusal into an unknown outcome, because earlier pieces have taken effect."""
    return Refusal(ErrorCode.UNAVAILABLE.value, refusal.message, retry_after_ms=0, unknown=True)
