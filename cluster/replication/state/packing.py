"""Group commit: packs proposals into entries that are quick to apply and fit into the log."""

from __future__ import annotations

from typing import Any, Protocol

from taskq import commands
from taskq.levels import LEVEL_FIRST
from taskq.limits import ENTRY_SIZE_MAX, ENTRY_WEIGHT
from taskq.machine.records.entry import encode_entry
from taskq.registry import weigh


class Sink(Protocol):
    """Takes the answers; see `Replica.propose`."""

    def deliver(self, tag: Any, value: Any) -> None: ...


Proposal = tuple[Any, Sink, Any]  # command, sink, tag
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
        one = weigh(proposal[0])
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
