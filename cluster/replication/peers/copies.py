"""Distinguishes a restarted node from a *copy*: a second running process with the same node id.

A copy can come from a cloned machine, for example. A restarted node must be admitted quickly. A
copy must be refused, or the two processes would keep replacing each other's connections. Each
process is identified by its *incarnation*, a random value that it chooses at startup.

The *node's address* is the address that other nodes dial to reach that node id.

When a new process connects while another one with its id is connected:

- Normally the new process is admitted, and the old connection is closed.
- The new process must wait if the old one was active recently and answers at the node's address.
- If the old process then sends more data or reconnects, both are running, so one is a copy.

The real node is the process that answers at the node's address. If neither process answers there,
the one that connected first counts as the real node.
"""

from collections.abc import Callable
from dataclasses import dataclass, field
from enum import Enum, auto

# Every node sends something at least every 2 s. A process that was silent for longer may have ended
# without closing its connection, as after a power cut.
LIVELY_SECS = 2.5
# The most node ids to remember, and the most processes per id. A dict or set that has reached this
# size is emptied before more is added.
REMEMBERED_MAX = 64


class Admittance(Enum):
    """What happens to a process that connects."""

    ADMITTED = auto()
    WAITS = auto()  # it may try again in a moment
    COPY = auto()  # it is turned away for as long as it runs


@dataclass
class _Processes:
    """The processes that connected with one node id, by their incarnations."""

    # When each waiting process first tried to connect.
    first_tried: dict[bytes, float] = field(default_factory=dict)
    displaced: set[bytes] = field(default_factory=set)  # disconnected in favour of another process
    copies: set[bytes] = field(default_factory=set)  # identified as copies


class Copies:
    """Decides whether to admit a process that connects with a known node id.

    `found` takes a node id, and returns the incarnation of the process at that node's address. It
    returns None if there is no connection to that address.
    """

    def __init__(self, found: Callable[[str], bytes | None]) -> None:
        self._found = found
        self._known: dict[str, _Processes] = {}

    def judge(
        self, node_id: str, arriving: bytes, present: bytes | None, heard_at: float, now: float
    ) -> Admittance:
        """Returns whether the arriving process is admitted, must wait, or is a copy.

        - `arriving`: the incarnation of the process that is connecting.
        - `present`: the incarnation that is already connected with this id, or None.
        - `heard_at`: when `present` last sent data, on the same clock as `now`.
        """
        processes = self._known.get(node_id)
        has_rival = present is not None and present != arriving
        if processes is None:
            if not has_rival:
                return Admittance.ADMITTED  # the normal case
            if len(self._known) >= REMEMBERED_MAX:
                self._known.clear()
            processes = _Processes()
            self._known[node_id] = processes
        at_address = self._found(node_id)
        if arriving == at_address:
            # The process at the node's address is the real node, whatever was concluded earlier.
            processes.copies.discard(arriving)
        elif arriving in processes.copies:
            return Admittance.COPY
        elif has_rival and present is not None:  # the None check is only for the type checker
            admittance = self._judge_rival(processes, arriving, present, at_address, heard_at, now)
            if admittance is not Admittance.ADMITTED:
                return admittance
        if has_rival and present is not None:
            self._remember(processes.displaced, present)
        return Admittance.ADMITTED

    def is_copy(self, node_id: str, process: bytes) -> bool:
        """Returns whether the process has been identified as a copy."""
        return node_id in self._known and process in self._known[node_id].copies

    def _judge_rival(
        self,
        processes: _Processes,
        arriving: bytes,
        present: bytes,
        at_address: bytes | None,
        heard_at: float,
        now: float,
    ) -> Admittance:
        """Judges a process that is not at the node's address, while another one is connected."""
        if present != at_address:
            if arriving in processes.displaced:
                # The arriving process was connected first and is still running. So `present`, which
                # replaced it, is the copy.
                self._remember(processes.copies, present)
            return Admittance.ADMITTED
        # From here on, `present` is the process at the node's address.
        if len(processes.first_tried) >= REMEMBERED_MAX:
            processes.first_tried.clear()
        waiting_since = processes.first_tried.setdefault(arriving, now)
        if arriving in processes.displaced or heard_at > waiting_since:
            # Both are running: `arriving` has returned after being replaced, or `present` has sent
            # data since the first attempt of `arriving`.
            self._remember(processes.copies, arriving)
            return Admittance.COPY
        return Admittance.WAITS if now - heard_at < LIVELY_SECS else Admittance.ADMITTED

    @staticmethod
    def _remember(incarnations: set[bytes], incarnation: bytes) -> None:
        if len(incarnations) >= REMEMBERED_MAX:
            incarnations.clear()
        incarnations.add(incarnation)
