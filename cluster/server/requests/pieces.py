"""Requests that read many tasks from the disk are carried out in pieces.

A thousand such reads keep the loop for a tenth of a second, and longer while the state is being
written. Other requests are answered between the pieces.
"""

from __future__ import annotations

from typing import Any

from cluster.server.requests.replica import ReplicaPort, Sink
from taskq import commands
from taskq.errors import ErrorCode, Refusal
from taskq.limits import MIB
from taskq.primitives.packing import pack_array
from taskq.results import BatchReply, TaskPage

PIECE_COUNT = 200
PAGED = (commands.ListTasks, commands.ListDead)
BATCHED = (commands.DeleteDead, commands.RedriveDead)
# A page gets no further piece that would make it larger. It is far below the size of a frame.
_PAGE_SIZE_MAX = 4 * MIB


class Page:
    """A page of tasks that is being read. `question` asks for its next piece."""

    def __init__(self, question: Any) -> None:
        self._wanted = question.limit
        self._page = TaskPage([], None)
        self._size = 0
        self.question = question._replace(limit=PIECE_COUNT)

    def add(self, piece: TaskPage | Refusal) -> TaskPage | Refusal | None:
        """Takes the answer to `question`. Returns the page, or None if it needs another piece."""
        if isinstance(piece, Refusal):
            return piece
        self._size += len(pack_array(piece.tasks))
        if self._page.tasks and self._size > _PAGE_SIZE_MAX:
            return self._page
        page = self._page = TaskPage(self._page.tasks + piece.tasks, piece.after)
        left = self._wanted - len(page.tasks)
        if not left or page.after is None or len(piece.tasks) < self.question.limit:
            return page
        self.question = self.question._replace(after=page.after, limit=min(left, PIECE_COUNT))
        return None


class Batch:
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


def propose(replica: ReplicaPort, command: Any, sink: Sink, tag: Any) -> None:
    """As `replica.propose`, in pieces if the command needs them."""
    if type(command) in BATCHED:
        Batch(replica, command, sink, tag).propose()
    else:
        replica.propose(command, sink, tag)
