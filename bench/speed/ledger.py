"""Compares what a cluster has acknowledged to its only client with what the cluster counts."""

from collections import Counter
from dataclasses import dataclass

from taskq.results import Stats


@dataclass
class Ledger:
    """The submits and completions that were acknowledged since the cluster was founded."""

    submitted: int = 0
    completed: int = 0

    @property
    def waiting(self) -> int:
        return self.submitted - self.completed

    def check(self, stats: Stats) -> None:
        """Raises RuntimeError, with all states and totals, unless every task is accounted for.

        No request may be under way. Tasks may be leased all the same: after an election, a late
        copy of a claim can arrive when its worker has deregistered. Those leases expire.
        """
        counted = Ledger(stats.totals["submitted"], stats.totals["completed"])
        expected = Counter(
            ready=self.waiting - stats.states["leased"],
            leased=stats.states["leased"],
            completed=self.completed - stats.totals["removed"],
        )
        if counted != self or Counter(stats.states) != expected:
            raise RuntimeError(
                "the cluster's counts differ from its acknowledgements\n"
                f"  acknowledged: {self.submitted} submitted, {self.completed} completed\n"
                f"  expected states: {dict(expected)}\n"
                f"  states: {stats.states}\n"
                f"  totals: {stats.totals}\n"
                f"  answered by {stats.node_id} in term {stats.term}"
            )
