"""What a feature adds to the machine: flow control, schedules and maps each have a folder, whose
`feature.py` fills in this form. `features.py` lists them."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import TYPE_CHECKING, Any, NamedTuple, Protocol

if TYPE_CHECKING:
    from taskq.errors import Refusal
    from taskq.machine.live.state import State
    from taskq.machine.reads.queries import Limit


class Tally(Protocol):
    """Finds out whether the records of a feature are all there; see `account.py`."""

    def take(self, key: bytes, record: bytes) -> None:
        """The next record of one of the feature's families; keys ascend."""

    def mistakes(self) -> Iterator[str]:
        """What does not add up, when all records were taken."""


class Feature(NamedTuple):
    """A feature writes nothing until one of its commands was applied: at feature level 1 the state
    must stay as older nodes make it."""

    # Command -> the function that carries it out.
    handlers: dict[type, Callable[[State, Any], Any]]
    # Question -> the function that answers it.
    questions: dict[type, Callable[[State, Any, Limit | None], Any]]
    # Message -> why a key that is limited to some queues may not send it, or None. Such keys may
    # not send messages that are missing here.
    scope_rules: dict[type, Callable[[State, Any, Limit], Refusal | None]]
    # Commands that are refused while the disk is nearly full.
    growing: tuple[type, ...] = ()
    # Questions that read many records: a round of the loop answers one.
    listings: tuple[type, ...] = ()
    # When `advance` is due next: (cluster time, wall time), `NEVER` if it is not.
    next_due: Callable[[State], tuple[int, int]] | None = None
    # Acts on at most so many deadlines, in an `Advance`; returns how many it were.
    advance: Callable[[State, int], int] | None = None
    # Called after the commands of each entry. `state.ended` has the tasks that ended in it.
    settle: Callable[[State], None] | None = None
    # The first bytes of its keys, and what checks their records.
    families: tuple[bytes, ...] = ()
    tally: Callable[[], Tally] | None = None
