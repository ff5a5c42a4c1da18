"""Group commit: packs proposals into entries that are quick to apply and fit into the log."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Protocol

from taskq import commands
from taskq.levels import LEVEL_FIRST
from taskq.limits import ENTRY_SIZE_MAX
from taskq.machine.records.entry import encode_entry
from taskq.messages.flow import Enqueue
from taskq.messages.maps import ClearMap
from taskq.messages.schedules import BackfillSchedule, DeclareRelease, DeclareSchedules, Fire

# About how many tasks one entry acts on. It takes a few milliseconds to apply. Then its answers go
# out while the next entry is applied. A single batch may be larger.
ENTRY_WEIGHT = 512
# A claim counts as at most this many tasks: few claims find as many as they ask for.
CLAIM_WEIGHT_MAX = 100


class Sink(Protocol):
    """Takes the answers; see `Replica.propose`."""

    def deliver(self, tag: Any, value: Any) -> None: ...


Proposal = tuple[Any, Sink, Any]  # command, sink, tag

# A heartbeat's work for this many leases counts as much as one task.
TOKENS_PER_WEIGHT = 8
# The highest number of tasks that a command acts on. Commands that are missing here act on one.
_WEIGHTS: dict[type, Callable[[Any], int]] = {
    commands.SubmitTasks: lambda command: len(command.tasks),
    Enqueue: lambda command: len(command.tasks),
    commands.TaskResults: lambda command: len(command.outcomes),
    commands.ClaimTask: lambda command: min(command.max_tasks, CLAIM_WEIGHT_MAX),
    commands.Heartbeat: lambda command: 1 + len(command.tokens) // TOKENS_PER_WEIGHT,
    commands.RedriveDead: lambda command: len(command.task_ids),
    commands.DeleteDead: lambda command: len(command.task_ids),
    commands.PurgeQueue: lambda command: command.limit,
    ClearMap: lambda command: ENTRY_WEIGHT,
    Fire: lambda command: len(command.firings),
    BackfillSchedule: lambda command: len(command.due_wall_ms),
    DeclareSchedules: lambda command: 1 + len(command.schedules),
    DeclareRelease: lambda command: 1 + len(command.schedules) + len(command.tasks) // 10,
    commands.Advance: lambda command: command.limit,
    commands.Retain: lambda command: command.limit,
    commands.RaiseLevel: lambda command: ENTRY_WEIGHT,  # an entry of its own
}


Part = tuple[list[Proposal], bytes]


def pack(elapsed: int, wall: int, waiting: list[Proposal], level: int = LEVEL_FIRST) -> list[Part]:
    """Packs all proposals, in order. Returns each entry with its proposals. `level`: the cluster's
    feature level."""
    return [part for batch in _by_weight(waiting) for part in _encode(elapsed, wall, batch, level)]


def _by_weight(waiting: list[Proposal]) -> list[list[Proposal]]:
    if len(waiting) == 1:
        return [waiting]
    batches: list[list[Proposal]] = []
    batch: list[Proposal] = []
    weight = 0
    for proposal in waiting:
        command = proposal[0]
        weigh = _WEIGHTS.get(type(command))
        one = 1 if weigh is None else weigh(command)
        if batch and weight + one > ENTRY_WEIGHT:
            batches.append(batch)
            batch, weight = [], 0
        batch.append(proposal)
        weight += one
    batches.append(batch)
    return batches


def _encode(elapsed: int, wall: int, batch: list[Proposal], level: int) -> list[Part]:
    """The entries of a batch: one, or several if one would exceed 4 MiB. A larger command has an
    entry of its own."""
    first = batch[0][0]
    if type(first) is commands.RaiseLevel:  # alone; nodes that do not run that level refuse it
        level = max(level, first.level)
    entry = encode_entry(elapsed, wall, [proposal[0] for proposal in batch], level)
    if len(entry) <= ENTRY_SIZE_MAX or len(batch) == 1:
        return [(batch, entry)]
    half = len(batch) // 2
    rest = _encode(elapsed, wall, batch[half:], level)
    return [*_encode(elapsed, wall, batch[:half], level), *rest]
