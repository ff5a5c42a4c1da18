"""The options of the transport, from the URL or from `broker_transport_options`."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any, NamedTuple

from taskq.limits import DURATION_MS_MAX, LEASE_MS_DEFAULT, PRIORITY_MAX

# A worker's heartbeat interval is half of it, and may be an hour at most.
_LEASE_SECONDS_MAX = 7_200
_REDIS_PRIORITY_MAX = 9
# A program that has one of these options was written for the priorities of Redis.
_OF_REDIS = ("priority_steps", "queue_order_strategy", "sep")


class Options(NamedTuple):
    """`lease`: seconds after which the messages of a silent consumer go to others. `priorities`:
    "amqp" if greater numbers come first, "redis" if 0 does. `queue_order`: "round_robin",
    "priority" (as listed) or "sorted". `unroutable`: "error" or "warn", for a task that no queue
    gets. `connect_seconds`, `answer_seconds`: how long a caller waits for a connection, and for an
    answer on one. The last three are None if the options do not say."""

    lease: float
    priorities: str
    queue_order: str
    unroutable: str | None
    connect_seconds: float | None
    answer_seconds: float | None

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
        raise ValueError(f"lease: must be 1 to {_LEASE_SECONDS_MAX} seconds, not {lease!r}")
    usual = "redis" if any(name in given for name in _OF_REDIS) else "amqp"
    priorities = given.get("priorities", usual)
    if priorities not in ("amqp", "redis"):
        raise ValueError(
            f"priorities: must be amqp (9 before 0) or redis (0 first), not {priorities!r}"
        )
    unroutable = given.get("unroutable")
    if unroutable not in (None, "error", "warn"):
        raise ValueError(f"unroutable: must be error or warn, not {unroutable!r}")
    return Options(
        lease=seconds,
        priorities=priorities,
        queue_order=given.get("queue_order_strategy", "round_robin"),
        unroutable=unroutable,
        connect_seconds=shortest(given, "socket_connect_timeout"),
        answer_seconds=shortest(given, "socket_timeout", "read_timeout", "write_timeout"),
    )


def shortest(given: Mapping[str, Any], *names: str) -> float | None:
    """The shortest of these time-outs in seconds; None and 0 mean none. Raises ValueError."""
    found = []
    for name in names:
        try:
            seconds = float(given.get(name) or 0)
        except (TypeError, ValueError):
            seconds = -1
        if not seconds >= 0:
            raise ValueError(f"{name}: must be a number of seconds, not {given[name]!r}")
        found.append(min(seconds, DURATION_MS_MAX / 1000))
    return min(filter(None, found), default=None)
