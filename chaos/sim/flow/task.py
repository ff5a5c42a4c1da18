"""What the checkers remember of a task."""

from __future__ import annotations

from collections.abc import Mapping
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
        return self.terms["limits"].split(",") if "limits" in self.terms else []
