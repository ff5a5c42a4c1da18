"""Outcomes that nobody waits for share the entry of the next submit.

A program that submits in a loop sends its next task as soon as the last one is on disk. Meanwhile a
worker reports the outcome of that one. An entry of its own would double the work of all nodes, and
the next submit would wait for it.
"""

from __future__ import annotations

from typing import Any

from cluster.server.requests.replica import ReplicaPort
from cluster.server.waiting.parked_queries import ParkedQueries
from taskq.commands import SubmitTask, TaskResults
from taskq.messages.flow import Enqueue

# A larger batch is worth an entry.
COUNT_MAX = 16


class Outcomes:
    """Decides which outcomes may wait."""

    def __init__(self, replica: ReplicaPort, queries: ParkedQueries) -> None:
        self._queries = queries
        self._expects_submit = False  # whether the last entry had a submit
        replica.on_packing(self._packing)

    def _packing(self, commands: list[Any]) -> None:
        self._expects_submit = not {SubmitTask, Enqueue}.isdisjoint(map(type, commands))

    def may_wait(self, batch: TaskResults) -> bool:
        """Whether another entry will probably follow at once, and no query waits for a task of the
        batch."""
        if not self._expects_submit or len(batch.outcomes) > COUNT_MAX:
            return False
        # The members of a batch are plain lists, which begin with the id.
        return not any(self._queries.awaits(fields[0]) for fields in batch.outcomes)
