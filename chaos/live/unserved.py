"""Finds the calls that failed during an outage, although they should have waited for its end."""

from collections.abc import Sequence
from operator import attrgetter
from typing import Any

from chaos.history import REFUSED, UNKNOWN, Call, History
from chaos.live.recorder import NOT_SENT
from chaos.live.strikes import Strike
from taskq.errors import ErrorCode

# A call that ends so has found no service.
_CODES = (NOT_SENT, ErrorCode.NO_LEADER.value, ErrorCode.UNAVAILABLE.value)


def without_service(history: History, *, planned: bool = False) -> list[Call]:
    """Calls that were to wait for service and ended without it: all, where nothing broke; the
    probes, where calls of the load were let give up early."""
    calls = history.calls if planned else history.of("submit")
    return [
        call
        for call in calls
        if call.outcome == UNKNOWN or (call.outcome == REFUSED and call.code in _CODES)
        if planned or call.args["queue"] == "probe"
    ]


def by_fault(failed: Sequence[Call], strikes: Sequence[Strike]) -> dict[str, dict[str, Any]]:
    """Groups failed calls by the latest fault. Each group has its count and its first error."""
    groups: dict[str, dict[str, Any]] = {}
    in_order = sorted(strikes, key=attrgetter("at"))
    for call in failed:
        faults = [str(strike.aim) for strike in in_order if strike.at <= call.end]
        latest = faults[-1] if faults else "no fault"
        group = groups.setdefault(latest, {"count": 0, "first_error": call.error})
        group["count"] += 1
    return groups
