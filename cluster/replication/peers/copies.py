"""Distinguishes a restarted node from a copy that runs beside it, such as a cloned machine. Pure.

In both cases another process connects with the same node id. A restarted node must be admitted at
once. A copy must not, or the two processes take each other's connections away for ever.

The real node is the process at the address that the cluster dials for its id. If there is none, it
is the process that connected first. A process that is known as a copy is not taken for a node that
has moved.

    a new process connects                    it is admitted, and the present one is disconnected
    ... but the present one is at the         the new process has to wait for a moment
        node's address, and was heard lately
    ... and the present one is heard again,   both run: one of them is a copy, and is turned away
        or a disconnected one comes back
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum, auto

# Every node sends something at least every 2 s. A process that was silent for longer may have ended
# without closing its connection, as after a power cut.
LIVELY_SECS = 2.5
# How many node ids, and processes of each, are remembered. Only nodes with the secret get this far.
REMEMBERED_MAX = 64


class Admittance(Enum):
    """What happens to a process that connects."""

    ADMITTED = auto()
    WAITS = auto()  # it may try again in a moment
    COPY = auto()  # it is turned away for as long as it runs


@dataclass
class _Processes:
    """The processes that connected with one node id, by their incarnations."""

    came: dict[bytes, float] = field(default_factory=dict)  # processes that wait -> since when
    displaced: set[bytes] = field(default_factory=set)  # processes that were disconnected
    copies: set[bytes] = field(default_factory=set)


class Copies:
    """Decides whether a process that connects under a known node id is admitted.

    `found(node_id)`: the process that was found at the node's address, None if there is no
    connection to it.
    """

    def __init__(self, found: Callable[[str], bytes | None]) -> None:
        self._found = found
        self._known: dict[str, _Processes] = {}

    def judge(
        self, node_id: str, arriving: bytes, present: bytes | None, heard_at: float, now: float
    ) -> Admittance:
        """`arriving`: the process that connects. `present`: the process that is connected with this
        id, or None. `heard_at`: when `present` was last heard. Times are seconds of one clock."""
        known = self._known.get(node_id)
        rival = present is not None and present != arriving
        if known is None:
            if not rival:
                return Admittance.ADMITTED  # nearly always
            if len(self._known) >= REMEMBERED_MAX:
                self._known.clear()
            known = self._known[node_id] = _Processes()
        found = self._found(node_id)
        if arriving == found:
            known.copies.discard(arriving)
        elif arriving in known.copies:
            return Admittance.COPY
        elif rival and present is not None:
            place = self._beside(known, arriving, present, found, heard_at, now)
            if place is not Admittance.ADMITTED:
                return place
        if rival and present is not None:
            self._remember(known.displaced, present)
        return Admittance.ADMITTED

    def is_copy(self, node_id: str, process: bytes) -> bool:
        """Whether the process was found to run beside the node."""
        return node_id in self._known and process in self._known[node_id].copies

    def _beside(
        self,
        known: _Processes,
        arriving: bytes,
        present: bytes,
        found: bytes | None,
        heard_at: float,
        now: float,
    ) -> Admittance:
        """Another process is connected, and the arriving one is not at the node's address."""
        if present != found:
            if arriving in known.displaced:
                self._remember(known.copies, present)  # the arriving process was connected before
            return Admittance.ADMITTED
        if len(known.came) >= REMEMBERED_MAX:
            known.came.clear()
        since = known.came.setdefault(arriving, now)
        if arriving in known.displaced or heard_at > since:
            self._remember(known.copies, arriving)
            return Admittance.COPY
        return Admittance.WAITS if now - heard_at < LIVELY_SECS else Admittance.ADMITTED

    @staticmethod
    def _remember(processes: set[bytes], one: bytes) -> None:
        if len(processes) >= REMEMBERED_MAX:
            processes.clear()
        processes.add(one)
