"""Limits that an operator sets and that the machine's outcome depends on.

They are part of the replicated state: the leader proposes its own (`Configure`) when they differ,
so that every node applies every entry with the same limits, whatever its own file says.
"""

from __future__ import annotations

from dataclasses import asdict, dataclass, fields
from typing import Any

from taskq import limits
from taskq.machine.records.record import unpack

_DAY_MS = 86_400_000


@dataclass(frozen=True)
class Settings:
    """Sizes in bytes, times in milliseconds; all in cluster time.

    The defaults hold for a state that has no record of them, so changing one would change what old
    entries do. The configuration has defaults of its own.
    """

    queue_depth_threshold: int = 100_000
    queue_bytes_threshold: int = limits.KIB * limits.MIB
    lease_ms: int = limits.LEASE_MS_DEFAULT
    max_lease_expiries: int = 5
    max_batch_claim: int = 10
    payload_size_max: int = limits.MIB
    result_size_max: int = limits.MIB
    retention_ms: int = 7 * _DAY_MS
    retention_size_max: int = limits.KIB * limits.MIB
    dead_retention_ms: int = 30 * _DAY_MS
    dead_size_max: int = limits.KIB * limits.MIB
    dedup_window_ms: int = limits.DEDUP_WINDOW_MS_DEFAULT
    suspended_max: int = 2_000_000
    steps_size_max: int = 2 * limits.KIB * limits.MIB
    output_size_max: int = limits.KIB * limits.MIB
    delayed_max: int = 0

    @property
    def delayed_count_max(self) -> int:
        """`delayed_max`, or its default."""
        return self.delayed_max or self.queue_depth_threshold

    def as_map(self) -> dict[str, int]:
        """For `Configure`."""
        return asdict(self)


def load_settings(record: bytes | None) -> Settings:
    """The settings in the state; the defaults for a new state."""
    if record is None:
        return Settings()
    stored: dict[str, Any] = dict(unpack(record)[0])
    return Settings(**{f.name: stored[f.name] for f in fields(Settings) if f.name in stored})
