"""Group commit: packs proposals into entries that are quick to apply and fit into the log."""

from __future__ import annotations

from typing import Any, Final

from cluster.sinks import Sink
from taskq import commands
from taskq.levels import LEVEL_FIRST
from taskq.limits import ENTRY_SIZE_MAX, ENTRY_WEIGHT
from taskq.machine.records.entry import encode_entry
from taskq.messages.flow import Enqueue
from taskq.registry import weigh

Proposal = tuple[Any, Sink, Any]  # command, sink, tag
Part = tuple[list[Proposal], bytes]

# Large commands make way for single submits for so many splits after the last such submit.
_MINDFUL_COUNT: Final = 200


class Overtaking:
    """Lets single submits pass large commands.

    A submit waits for every entry before it in the log. So while single submits come, the log gets
    only one full entry of other commands at a time, and the rest stay behind, in their order.
    Otherwise nothing stays behind: it is faster to write one entry while another is applied.
    """

    def __init__(self) -> None:
        self.holds = False  # whether the last split has left something for later
        self._mindful = 0

    def split(
        self, waiting: list[Proposal], unapplied: dict[int, list[Proposal]], is_writing: bool
    ) -> tuple[list[Proposal], list[Proposal]]:
        """The proposals for the next entries, and those that wait. No command passes an earlier one
        of its own connection. While the state `is_writing`, large commands all wait: the two
        threads would pass the interpreter lock to and fro, and both take several times as long."""
        singles = [_is_single(one[0]) for one in waiting]
        self.holds = False
        self._mindful = _MINDFUL_COUNT if True in singles else self._mindful - 1
        if self._mindful <= 0 or False not in singles:
            return waiting, []
        used = 0
        for batch in unapplied.values():
            used += sum([weigh(one[0]) for one in batch if not _is_single(one[0])])
        passing: list[Proposal] = []
        fitting: list[Proposal] = []
        later: list[Proposal] = []
        passed: set[int] = set()
        for proposal, is_single in zip(waiting, singles, strict=True):
            if is_single and id(proposal[1]) not in passed:
                passing.append(proposal)
                continue
            passed.add(id(proposal[1]))
            weight = weigh(proposal[0])
            if is_writing:
                fits = used + weight <= ENTRY_WEIGHT // 2
            else:
                fits = used + weight <= ENTRY_WEIGHT or used < ENTRY_WEIGHT // 4
            (fitting if fits and not later else later).append(proposal)
            used += weight
        self.holds = bool(later)
        return (passing + fitting, later) if later or used >= ENTRY_WEIGHT else (waiting, [])


def _is_single(command: Any) -> bool:
    kind = type(command)
    return kind is commands.SubmitTask or (kind is Enqueue and len(command.tasks) == 1)


def count_for_round(waiting: list[Proposal]) -> int:
    """Returns how many proposals one round packs: about one full entry, and at least one proposal.
    Encoding, sending and writing more would keep the leader from its heartbeats.

    It goes by the `size` of their tags. A tag without one stands for a small command."""
    size = 0
    for index, proposal in enumerate(waiting):
        size += getattr(proposal[2], "size", 0)
        if size > ENTRY_SIZE_MAX and index:
            return index
    return len(waiting)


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
