"""Counts what a state holds, chunk by chunk, and checks that nothing is missing.

It keeps only counts. Snapshots, backups and exports use it when a state leaves a node or arrives at
one. `taskq/machine/account.py` says what has to add up.
"""

from __future__ import annotations

from taskq.backup.file_format import NotWhole
from taskq.machine.account import Account
from taskq.machine.records import keys
from taskq.primitives.pairs import unpack_pairs
from taskq.results import TaskState


class Contents:
    """Counts chunks, which must come in order. `pairs`: the number of pairs so far."""

    def __init__(self) -> None:
        self.pairs = 0
        self._account = Account()
        self._last: bytes | None = None

    def add(self, chunk: bytes) -> None:
        """Counts a chunk. Raises NotWhole if it cannot be part of a state."""
        try:
            pairs = unpack_pairs(chunk, self._last)
            for key, value in pairs:
                self._account.take(key, value)
                if key == keys.CLOCKS:
                    self._check_format()
        except NotWhole:
            raise
        except (ValueError, LookupError, TypeError, AssertionError) as error:
            raise NotWhole(f"the content is not a readable state: {error}") from error
        self._last = pairs[-1][0]
        self.pairs += len(pairs)

    def _check_format(self) -> None:
        if self._account.format != keys.FORMAT:
            raise NotWhole(
                f"its records are of format {self._account.format}, and this version reads format "
                f"{keys.FORMAT}; use the version that wrote it"
            )

    @property
    def queues(self) -> int:
        """The number of queues."""
        return len(self._account.queues)

    @property
    def workers(self) -> int:
        """The number of workers."""
        return self._account.workers

    @property
    def elapsed_ms(self) -> int:
        """Cluster time of its last entry."""
        return self._account.elapsed_ms

    @property
    def wall_ms(self) -> int:
        """Wall time of its last entry."""
        return self._account.wall_ms

    @property
    def level(self) -> int:
        """Its feature level."""
        return self._account.level

    @property
    def states(self) -> dict[str, int]:
        """The number of tasks in each state, as counted here."""
        return {state.name.lower(): self._account.states[state] for state in TaskState}

    @property
    def tasks(self) -> int:
        """The number of all tasks."""
        return sum(self._account.states)

    def check(self) -> None:
        """Raises NotWhole if the counts differ from those that the state itself holds."""
        mistakes = list(self._account.mistakes())
        if mistakes:
            raise NotWhole(f"the state is inconsistent: {'; '.join(mistakes)}")
