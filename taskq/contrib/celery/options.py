"""The options of the transport, from the URL or from `broker_transport_options`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from taskq.limits import LEASE_MS_DEFAULT, PRIORITY_MAX

# A worker's heartbeat interval is half of it, and may be an hour at most.
_LEASE_SECONDS_MAX = 7_200
_REDIS_PRIORITY_MAX = 9
# A program that has one of these options was written for the priorities of Redis.
_OF_REDIS = ("priority_steps", "queue_order_strategy", "sep")


class Options(NamedTuple):
    """`lease`: seconds after which the messages of a silent consumer go to others. `priorities`:
    "amqp" if greater numbers come first, "redis" if 0 does. `queue_order`: "round_robin",
    "priority" (as listed) or "sorted"."""

    lease: float
    priorities: str
    queue_order: str

    def priority_of(self, number: int | str | None) -> int:
        """The priority of a task whose message has this one."""
        priority = max(0, int(number or 0))
        if self.priorities == "redis":
            return max(0, _REDIS_PRIORITY_MAX - priority)
        return min(priority, PRIORITY_MAX)


def read_options(given: Mapping[str, Any]) -> Options:
    """Options of other transports are left alone. Raises ValueError naming the option."""
    lease = given.get("lease", LEASE_MS_DEFAULT / 1000)
    try:
        seconds = float(str(lease).removesuffix("s"))
    except ValueError:
        seconds = 0
    if not 1 <= seconds <= _LEASE_SECONDS_MAX:
        raise ValueError(f"lease: 1 to {_LEASE_SECONDS_MAX} seconds, not {lease!r}")
    usual = "redis" if any(name in given for name in _OF_REDIS) else "amqp"
    priorities = given.get("priorities", usual)
    if priorities not in ("amqp", "redis"):
        raise ValueError(f"priorities: amqp (9 before 0) or redis (0 first), not {priorities!r}")
    return Options(seconds, priorities, given.get("queue_order_strategy", "round_robin"))
