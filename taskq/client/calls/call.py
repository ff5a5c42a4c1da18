"""Tracks one request through all its attempts, and decides when to retry it.

    unsent --sent--> in flight --reply or final refusal--> ended
       ^                 |
       +-- connection lost, or temporary refusal

A refusal is an error reply from a node. If the answer to an attempt is lost, the cluster may still
have carried out the request, and the call is marked as `unknown`. A later refusal is then raised as
OutcomeUnknown, unless that refusal proves that no attempt had any effect.

`Link` and `Connection` in `taskq/client/network` drive the calls. This module has no sockets and no
clock, so its callers pass in the time.
"""

import asyncio
from collections import deque
from collections.abc import Callable, Iterator
from itertools import chain
from typing import Any, cast

from taskq.client.calls.batch import mark_unknown_outcomes
from taskq.client.calls.refusals import doubted, is_retryable
from taskq.errors import (
    ConnectionFailed,
    OutcomeUnknown,
    Refusal,
    as_exception,
)
from taskq.messages.actions import Acted
from taskq.registry import MESSAGE_OF, Sort
from taskq.results import BatchReply, Purged

# The cluster recognizes a retry as a duplicate for at least 600 s. The client stops retrying 60 s
# earlier, so that its last retry arrives within that time even on a slow network.
REPEAT_WINDOW_SECONDS = 540.0

# The first and the longest pause before a retry; see `Call.pause`.
RETRY_SECONDS = 0.05
RETRY_SECONDS_MAX = 1.0


class _Ended:
    """Replaces the future of a call that has succeeded, so that the reply can be freed."""

    def done(self) -> bool:
        return True


_ENDED = cast("asyncio.Future[Any]", _Ended())


class Call:
    """A request and the future for its reply. `deadline` is a time on the event loop's clock."""

    __slots__ = (
        "cluster_id",
        "command",
        "connection",
        "deadline",
        "first_sent",
        "frame_size",
        "future",
        "has_waited_for_room",
        "is_long_poll",
        "late",
        "refusal",
        "refusal_count",
        "request_id",
        "retry_full",
        "row",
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
        self.row = MESSAGE_OF[type(command)]  # The registry's description of the command.
        self.retry_full = retry_full  # Whether to retry if a queue or a disk is full.
        # Called with a reply that comes after the caller has given up.
        self.late = late
        # Whether this is a long poll, which the node may hold until it has something to return.
        self.is_long_poll: bool = self.row.may_wait and command.wait_ms > 0
        # The `Connection` on which the call is in flight, or None. The connection sets this.
        self.connection: Any = None
        self.request_id = 0  # The request's number on that connection.
        self.frame_size = 0  # The size of that request, which may be a batch of several calls.
        self.cluster_id = ""  # The cluster that received the last attempt.
        self.unknown = False  # Whether an attempt may have been carried out without an answer.
        self.first_sent: float | None = None  # The time of the first attempt.
        self.refusal: Refusal | None = None  # The latest refusal.
        self.refusal_count = 0
        self.has_waited_for_room = False  # Whether it was retried because of a full queue or disk.

    @property
    def changes_state(self) -> bool:
        """Whether the request changes the cluster's state, as opposed to only reading it."""
        return self.row.sort is Sort.COMMAND

    def next_attempt(self, now: float, cluster_id: str = "") -> Any:
        """Records an attempt, and returns the command to send.

        A retried long poll waits only for its remaining time.

        Raises OutcomeUnknown if an unanswered attempt to change state went to a different cluster.
        The new cluster would not recognize the retry, so the command could be carried out twice.
        """
        previous = self.cluster_id
        if cluster_id:
            self.cluster_id = cluster_id
        cluster_changed = previous != "" and previous != self.cluster_id
        if self.unknown and self.changes_state and cluster_changed:
            raise OutcomeUnknown(
                f"{self.row.name}: cluster {previous} did not answer, and may have carried it out."
                f" It was not resent, because only cluster {cluster_id} is reachable now"
            )
        if self.first_sent is None:
            self.first_sent = now
        elif self.is_long_poll:
            spent_ms = int((now - self.first_sent) * 1000)
            return self.command._replace(wait_ms=max(0, self.command.wait_ms - spent_ms))
        return self.command

    def lose(self) -> None:
        """Records that the connection was lost before the answer arrived."""
        self.unknown = True
        self.connection = None
        if self.first_sent is not None:
            # Retry only for as long as the cluster would recognize the duplicate.
            self.deadline = min(self.deadline, self.first_sent + REPEAT_WINDOW_SECONDS)

    def wants_another_attempt(self, refusal: Refusal) -> bool:
        """Records a refusal, and returns whether the request should be retried."""
        self.refusal = refusal
        self.refusal_count += 1
        if refusal.unknown:
            self.unknown = True
            return True
        return is_retryable(refusal, retry_full=self.retry_full)

    def pause(self, refusal: Refusal, *, elsewhere: bool) -> float:
        """Returns the seconds to wait before the next attempt.

        - If the attempt will go to another node (`elsewhere`), or the outcome is unknown, the first
          retry is immediate. Later retries back off exponentially.
        - Otherwise the pause is the one that the refusal suggests, or `RETRY_SECONDS`.
        """
        hint = refusal.retry_after_ms / 1000
        if refusal.unknown or elsewhere:
            if self.refusal_count == 1:
                return 0.0
            # The pause is `RETRY_SECONDS` after refusal number 2, and doubles with each later one.
            return max(hint, doubled(RETRY_SECONDS, self.refusal_count - 2, RETRY_SECONDS_MAX))
        return hint or RETRY_SECONDS

    def succeed(self, reply: Any) -> None:
        """Ends the call with its reply."""
        if self.unknown:
            if type(reply) is BatchReply:
                reply = mark_unknown_outcomes(self.command, reply)
            elif type(reply) in (Acted, Purged):
                # These replies count the affected tasks. `repeated` warns the caller that the count
                # omits any tasks that the unanswered attempt affected.
                reply = reply._replace(repeated=True)
        self.future.set_result(reply)
        # The heap in `deadlines.py` keeps ended calls for a while, so release all large objects.
        self.future = _ENDED
        self.command = None
        self.late = None

    def fail(self, error: BaseException) -> None:
        """Ends the call with an error, unless it has already ended."""
        if not self.future.done():
            self.future.set_exception(error)
        self.command = None

    def refuse(self, refusal: Refusal) -> None:
        """Ends the call with a refusal, or with OutcomeUnknown if it may have been carried out."""
        self.fail(as_exception(doubted(refusal, unknown=self.unknown, command=self.command)))

    def expire(self, timeout_text: str, reason: str) -> None:
        """Fails the call because its deadline has passed.

        `reason` describes the last connection error, and is appended to the message.
        """
        name = self.row.name
        in_flight = self.connection is not None
        if self.changes_state and (self.unknown or in_flight):
            self.fail(
                OutcomeUnknown(
                    f"{name}: no answer within {timeout_text}; it may have been carried out{reason}"
                )
            )
        elif self.refusal is not None and not in_flight:
            # Clear `unknown`: a call that may have changed state would have taken the first branch.
            self.fail(as_exception(self.refusal._replace(unknown=False)))
        elif in_flight or self.unknown:
            self.fail(ConnectionFailed(f"{name}: no answer within {timeout_text}{reason}"))
        else:
            self.fail(ConnectionFailed(f"{name}: not sent within {timeout_text}{reason}"))


# Limits the exponent in `doubled`, because 2 ** 1024 would overflow a float.
_DOUBLINGS_MAX = 60


def doubled(first: float, count: int, most: float) -> float:
    """Returns `first` doubled `count` times, but no more than `most`."""
    exponent = max(0, min(count, _DOUBLINGS_MAX))
    return float(min(first * 2**exponent, most))


class Unsent:
    """The calls that are waiting to be sent.

    Long polls have separate queues, because they may use only part of a connection's capacity.
    """

    def __init__(self) -> None:
        self.calls: deque[Call] = deque()  # Requests that a node answers immediately.
        self.claims: deque[Call] = deque()  # Long polls that claim tasks for a worker.
        self.reads: deque[Call] = deque()  # Long polls that change nothing.

    def add(self, call: Call) -> None:
        self._queue_of(call).append(call)

    def _queue_of(self, call: Call) -> deque[Call]:
        if not call.is_long_poll:
            return self.calls
        return self.claims if call.changes_state else self.reads

    def give_back(self, calls: list[Call]) -> None:
        """Puts calls that must be resent at the front of their queues, keeping their order."""
        for call in reversed(calls):
            self._queue_of(call).appendleft(call)

    def take_all(self) -> list[Call]:
        calls = list(self)
        self.calls.clear()
        self.claims.clear()
        self.reads.clear()
        return calls

    def prune(self) -> None:
        """Removes the calls that have ended. They would pile up while there is no connection."""
        for calls in (self.calls, self.claims, self.reads):
            alive = [call for call in calls if not call.future.done()]
            calls.clear()
            calls.extend(alive)

    def __iter__(self) -> Iterator[Call]:
        return chain(self.calls, self.claims, self.reads)

    def __bool__(self) -> bool:
        return bool(self.calls or self.claims or self.reads)
