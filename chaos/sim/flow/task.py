"""The state that the flow control checkers keep for each task."""

from collections.abc import Mapping, Set
from dataclasses import dataclass


@dataclass(eq=False)
class Known:
    """A task as it was submitted. `terms` are as on the wire."""

    id: bytes
    queue: str
    name: str
    terms: Mapping[str, str]
    since_ms: int  # cluster time of its submit or redrive
    has_run: bool = False
    may_run: bool = True  # false from a claim until a request allows another run
    slot_token: int = 0  # with `until_end`, the token of the run that took its slot
    is_cancelled: bool = False  # it was asked to stop

    @property
    def key(self) -> str:
        """Its unique key with its queue; empty without one."""
        return f"{self.queue}/{self.terms['unique']}" if "unique" in self.terms else ""

    @property
    def lane(self) -> str:
        """Empty without one."""
        return self.terms.get("lane", "")

    @property
    def limits(self) -> list[str]:
        """The names of its limits."""
        return self.terms["limits"].split(",") if self.terms.get("limits") else []

    def debounce(self, submit: Known, limit_names: Set[str]) -> None:
        """Takes the terms of a debounced submit that has joined it. It counts against the limits of
        both, and keeps its lane unless the submit names another."""
        limits = {*self.limits, *submit.limits} & limit_names
        terms = {**submit.terms, "limits": ",".join(sorted(limits))}
        if submit.lane in ("", self.lane):
            both = (int(one.terms.get("lane_concurrency", 0)) for one in (self, submit))
            least = min(filter(None, both), default=0)
            terms |= {"lane": self.lane, "lane_concurrency": str(least)}
        self.terms = terms
