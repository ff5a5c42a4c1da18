"""One request of a caller, through all its attempts, and the rules of repeating it.

    waiting --sent--> in flight --reply or refusal--> ended
       ^                  |
       +-- connection lost, or a refusal that is worth another attempt

`unknown` is set if an attempt may have been carried out and its answer is lost. From then on a
refusal counts only if it proves that nothing was done. This module has no sockets and no clock;
times are passed in.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from itertools import chain
from typing import Any, cast

from taskq.client.calls.batch import doubt_batch
from taskq.client.calls.refusals import doubted, is_passing
from taskq.errors import (
    ConnectionFailed,
    OutcomeUnknown,
    Refusal,
    as_exception,
)
from taskq.messages.actions import Acted
from taskq.registry import MESSAGE_OF, Sort
from taskq.results import BatchReply, Purged

# The cluster recognises repeats for at least 600 s. The client stops repeating earlier, because a
# request may take long on a slow network.
REPEAT_WINDOW_SECONDS = 540.0

# Pause before a refused call is sent again, if the refusal names none. It doubles up to the
# maximum.
RETRY_SECONDS = 0.05
RETRY_SECONDS_MAX = 1.0


class _Ended:
    """Takes the place of a call's future after the caller got the reply."""

    def done(self) -> bool:
        """Always true."""
        return True


_ENDED = cast("asyncio.Future[Any]", _Ended())


class Call:
    """A request and the future of its reply. `deadline` is in the loop's time."""

    __slots__ = (
        "cluster_id",
        "command",
        "connection",
        "deadline",
        "first_sent",
        "future",
        "late",
        "parks",
        "refusal",
        "request_id",
        "retry_full",
        "row",
        "setbacks",
        "unknown",
    )

    def __init__(
        self,
        command: Any,
        deadline: float,
        future: asyncio.Future[Any],
        *,
        retry_full: bool = False,
        late: Callable[[Any], None] | None = None,
    ) -> None:
        self.command = command
        self.deadline = deadline
        self.future = future
        self.row = MESSAGE_OF[type(command)]
        self.retry_full = retry_full
        # Called with a reply that comes after the caller has given up.
        self.late = late
        # The node may hold its answer back for long. Such calls never take up a whole connection.
        self.parks: bool = self.row.may_wait and command.wait_ms > 0
        # The connection on which it is in flight, which sets and clears this.
        self.connection: Any = None
        self.request_id = 0  # on that connection
        self.cluster_id = ""  # the cluster to which it was sent
        self.unknown = False
        self.first_sent: float | None = None
        self.refusal: Refusal | None = None
        self.setbacks = 0  # refusals after which it was sent again

    @property
    def changes_state(self) -> bool:
        return self.row.sort is Sort.COMMAND

    def next_attempt(self, now: float, cluster_id: str = "") -> Any:
        """The command to send now. A repeat waits at the node only for the rest of its time.

        Raises OutcomeUnknown if an attempt went to another cluster, which may have carried it out.
        """
        before, self.cluster_id = self.cluster_id, cluster_id or self.cluster_id
        if self.unknown and self.changes_state and before and before != self.cluster_id:
            raise OutcomeUnknown(
                f"{self.row.name}: cluster {before} did not answer, and may have carried it out."
                f" It was not resent, because only cluster {cluster_id} is reachable now"
            )
        if self.first_sent is None:
            self.first_sent = now
        elif self.parks:
            spent_ms = int((now - self.first_sent) * 1000)
            return self.command._replace(wait_ms=max(0, self.command.wait_ms - spent_ms))
        return self.command

    def lose(self) -> None:
        """The connection of an attempt was lost before its answer."""
        self.unknown = True
        self.connection = None
        if self.first_sent is not None:
            self.deadline = min(self.deadline, self.first_sent + REPEAT_WINDOW_SECONDS)

    def wants_another_attempt(self, refusal: Refusal) -> bool:
        """Notes a refusal. Returns whether the request should be sent again after `pause`."""
        self.refusal = refusal
        self.setbacks += 1
        if refusal.unknown:
            self.unknown = True
            return True
        return is_passing(refusal, retry_full=self.retry_full)

    def pause(self, refusal: Refusal, *, elsewhere: bool) -> float:
        """Seconds until the next attempt. The first repeat follows at once if the last answer was
        lost, or if another node is asked (`elsewhere`)."""
        hint = refusal.retry_after_ms / 1000
        if refusal.unknown or elsewhere:
            if self.setbacks == 1:
                return 0.0
            return max(hint, doubled(RETRY_SECONDS, self.setbacks - 2, RETRY_SECONDS_MAX))
        return hint or RETRY_SECONDS

    def succeed(self, reply: Any) -> None:
        """Ends the call with its reply."""
        if self.unknown:
            if type(reply) is BatchReply:
                reply = doubt_batch(self.command, reply)
            elif type(reply) in (Acted, Purged):  # they do not count what the lost attempt did
                reply = reply._replace(repeated=True)
        self.future.set_result(reply)
        # `Deadlines` keeps ended calls for a while. Request, reply and caller can be freed now.
        self.future = _ENDED
        self.command = self.late = None

    def fail(self, error: BaseException) -> None:
        """Ends the call with an error, if nothing else ended it before."""
        if not self.future.done():
            self.future.set_exception(error)
        self.command = None

    def refuse(self, refusal: Refusal) -> None:
        """Ends the call with a refusal."""
        self.fail(as_exception(doubted(refusal, unknown=self.unknown, command=self.command)))

    def expire(self, timeout_text: str, reason: str) -> None:
        """Ends the call after its deadline. `reason` says what is known of the connection."""
        name = self.row.name
        in_flight = self.connection is not None
        if self.changes_state and (self.unknown or in_flight):
            self.fail(
                OutcomeUnknown(
                    f"{name}: no answer within {timeout_text}; it may have been carried out{reason}"
                )
            )
        elif self.refusal is not None and not in_flight:
            self.fail(as_exception(self.refusal._replace(unknown=False)))
        elif in_flight or self.unknown:
            self.fail(ConnectionFailed(f"{name}: no answer within {timeout_text}{reason}"))
        else:
            self.fail(ConnectionFailed(f"{name}: not sent within {timeout_text}{reason}"))


# 2 to this power is more than any limit allows; a float overflows at 1,024.
_DOUBLINGS_MAX = 60


def doubled(first: float, count: int, most: float) -> float:
    """`first`, doubled `count` times, but at most `most`."""
    return float(min(first * 2 ** max(0, min(count, _DOUBLINGS_MAX)), most))


class Unsent:
    """Calls that wait to be sent. Claims and reads that the node may hold back have queues of
    their own, because each kind has its own share of a connection."""

    def __init__(self) -> None:
        self.calls: deque[Call] = deque()
        self.claims: deque[Call] = deque()
        self.reads: deque[Call] = deque()

    def add(self, call: Call) -> None:
        self._queue_of(call).append(call)

    def _queue_of(self, call: Call) -> deque[Call]:
        if not call.parks:
            return self.calls
        return self.claims if call.changes_state else self.reads

    def give_back(self, calls: list[Call]) -> None:
        """Puts calls that were sent already before all others, in their order."""
        for call in reversed(calls):
            self._queue_of(call).appendleft(call)

    def take_all(self) -> list[Call]:
        calls = list(self)
        self.calls.clear()
        self.claims.clear()
        self.reads.clear()
        return calls

    def prune(self) -> None:
        """Drops calls that ended while they waited. Without a connection they would stay here."""
        for calls in (self.calls, self.claims, self.reads):
            alive = [call for call in calls if not call.future.done()]
            calls.clear()
            calls.extend(alive)

    def __iter__(self) -> Iterator[Call]:
        return chain(self.calls, self.claims, self.reads)

    def __bool__(self) -> bool:
        return bool(self.calls or self.claims or self.reads)
