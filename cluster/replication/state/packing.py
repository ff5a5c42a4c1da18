"""Packs commands into Raft log entries (group commit).

An entry is limited in bytes, and also in *weight*, which estimates the work of applying it. One
task weighs about 1.
"""

from typing import Any, Final

from cluster.sinks import Sink
from taskq import commands
from taskq.levels import LEVEL_FIRST
from taskq.limits import ENTRY_SIZE_MAX, ENTRY_WEIGHT, SIZE_PER_WEIGHT
from taskq.machine.records.entry import encode_entry
from taskq.messages.flow import Enqueue
from taskq.registry import weigh

# (command, sink, tag). The sink, usually the client's session, receives the result with the tag.
Proposal = tuple[Any, Sink, Any]
# The proposals in one entry, and the encoded entry.
Part = tuple[list[Proposal], bytes]

# While submits of single tasks arrive, `Overtaking` throttles all other commands. The throttle
# ends after this many calls of `split` without such a submit.
_THROTTLED_SPLIT_COUNT: Final = 200
# The weight of the submits that may overtake a group of waiting commands: one full entry.
ALLOWANCE: Final = ENTRY_WEIGHT
# A round of overtaking uses at least this much of the allowance, because it costs a disk write.
ROUND_WEIGHT_MIN: Final = 16


class Overtaking:
    """Lets submits of a single task overtake large commands, to keep their latency low.

    A submit waits for every entry before it in the log. So while single submits keep arriving,
    other commands are *throttled*: they enter the log in order, one full entry at a time.

    At other times nothing is throttled, because it is faster to write one entry while another is
    applied.

    Overtaking is bounded. The commands that are waiting at one moment form a *group*, which only an
    `ALLOWANCE` of submits may overtake. Beyond that, all commands enter in their order of arrival.
    The next group begins when this one is in the log. A command thus waits during two groups at
    most, and is overtaken by at most two full entries, in at most 64 rounds.
    """

    def __init__(self) -> None:
        self.holds = False  # whether the last split has left something for later
        self._throttled_splits_left = 0
        # The group's last command that is not a single submit. It enters the log after the others.
        self._last_of_group: object = None
        self._allowance_left = 0

    def split(
        self, waiting: list[Proposal], unapplied: dict[int, list[Proposal]], is_writing: bool
    ) -> tuple[list[Proposal], list[Proposal]]:
        """Divides `waiting` into the proposals to write now and those to keep for later.

        No command overtakes an earlier command of the same connection.

        - `unapplied`: the proposals that are in the log but not yet applied, by entry.
        - `is_writing`: whether another thread is writing the state to disk. The throttle then
          allows only half an entry's weight, because that thread and the event loop become several
          times slower when they compete for the interpreter lock.
        """
        single_flags = [is_single(proposal[0]) for proposal in waiting]
        self.holds = False
        if True in single_flags:  # at least one single submit is waiting
            self._throttled_splits_left = _THROTTLED_SPLIT_COUNT
        else:
            self._throttled_splits_left -= 1
        # There is nothing to reorder if the throttle is off, or all proposals are single submits.
        if self._throttled_splits_left <= 0 or False not in single_flags:
            self._last_of_group = None
            return waiting, []
        used_weight = 0  # the weight of the throttled commands that are ahead of the next proposal
        for batch in unapplied.values():
            for command, _, _ in batch:
                if not is_single(command):
                    used_weight += weigh(command)
        singles: list[Proposal] = []
        overtaking_weight = 0  # the weight of the singles that arrived after a throttled command
        fitting: list[Proposal] = []
        later: list[Proposal] = []
        # The connections that have a throttled command so far. Their later submits stay behind it.
        ordered_sinks: set[int] = set()
        for proposal, is_single_submit in zip(waiting, single_flags, strict=True):
            command, sink, tag = proposal
            if is_single_submit and id(sink) not in ordered_sinks:
                singles.append(proposal)
                if ordered_sinks:
                    overtaking_weight += 1 + size_of(tag) // SIZE_PER_WEIGHT
                continue
            ordered_sinks.add(id(sink))
            weight = weigh(command)
            if is_writing:
                fits = used_weight + weight <= ENTRY_WEIGHT // 2
            else:
                # While the log is almost idle, a command of any weight may enter.
                fits = used_weight + weight <= ENTRY_WEIGHT or used_weight < ENTRY_WEIGHT // 4
            if fits and not later:  # once a command is postponed, so are the following ones
                fitting.append(proposal)
            else:
                later.append(proposal)
            used_weight += weight
        if not later and used_weight < ENTRY_WEIGHT:
            return waiting, []  # everything fits into one entry, so reordering would gain nothing
        if overtaking_weight and not self._use_allowance(waiting, overtaking_weight):
            return waiting, []
        self.holds = bool(later)
        return singles + fitting, later

    def _use_allowance(self, waiting: list[Proposal], weight: int) -> bool:
        """Lets submits of this weight overtake in this round. Returns False if they may not."""
        # Compare commands, because the compiled build does not keep the identity of a `Proposal`.
        others = [command for command, _, _ in waiting if not is_single(command)]
        if not any(command is self._last_of_group for command in others):
            self._last_of_group = others[-1]
            self._allowance_left = ALLOWANCE
        weight = max(weight, ROUND_WEIGHT_MIN)
        if weight > self._allowance_left:
            return False
        self._allowance_left -= weight
        return True


def is_single(command: Any) -> bool:
    """Returns whether a command submits exactly one task."""
    kind = type(command)
    return kind is commands.SubmitTask or (kind is Enqueue and len(command.tasks) == 1)


def size_of(tag: Any) -> int:
    """Returns the bytes of a proposal's request. Without a `size`, it is assumed to be small."""
    size: int = getattr(tag, "size", 0)
    return size


def count_for_round(waiting: list[Proposal]) -> int:
    """Returns how many proposals to pack at a time: about one full entry, and at least one.

    Encoding, sending and writing more at once would delay the leader's heartbeats.
    """
    size = 0
    for index, (_, _, tag) in enumerate(waiting):
        size += size_of(tag)
        if size > ENTRY_SIZE_MAX and index > 0:  # the first proposal is taken whatever its size
            return index
    return len(waiting)


def pack(elapsed: int, wall: int, waiting: list[Proposal], level: int = LEVEL_FIRST) -> list[Part]:
    """Packs all proposals into entries, in order. Returns each entry with its proposals.

    `elapsed` and `wall` are the entries' monotonic and wall-clock timestamps. `level` is the
    cluster's feature level, which determines the format.
    """
    return [part for batch in _by_weight(waiting) for part in _encode(elapsed, wall, batch, level)]


def _by_weight(waiting: list[Proposal]) -> list[list[Proposal]]:
    """Splits proposals into batches of up to `ENTRY_WEIGHT`. A heavier command goes alone."""
    if len(waiting) == 1:
        return [waiting]
    batches: list[list[Proposal]] = []
    batch: list[Proposal] = []
    weight = 0
    for proposal in waiting:
        command_weight = weigh(proposal[0])
        if batch and weight + command_weight > ENTRY_WEIGHT:
            batches.append(batch)
            batch = []
            weight = 0
        batch.append(proposal)
        weight += command_weight
    batches.append(batch)
    return batches


def _encode(elapsed: int, wall: int, batch: list[Proposal], level: int) -> list[Part]:
    """Encodes a batch as one entry, or as several if it exceeds `ENTRY_SIZE_MAX`.

    A single command above that size gets an entry of its own.
    """
    first, _, _ = batch[0]
    if type(first) is commands.RaiseLevel:
        # This command is alone in its entry. The entry carries the new level, so that nodes without
        # support for that level refuse it.
        level = max(level, first.level)
    entry = encode_entry(elapsed, wall, [proposal[0] for proposal in batch], level)
    if len(entry) <= ENTRY_SIZE_MAX or len(batch) == 1:
        return [(batch, entry)]
    half = len(batch) // 2
    rest = _encode(elapsed, wall, batch[half:], level)
    return [*_encode(elapsed, wall, batch[:half], level), *rest]
