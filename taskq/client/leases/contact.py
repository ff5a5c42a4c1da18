"""Tracks a worker's contact with the cluster, retries its requests, and warns about outages."""

from collections.abc import Awaitable, Callable

from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.errors import (
    ConnectionFailed,
    ErrorCode,
    OutcomeUnknown,
    ProtocolError,
    RequestRefused,
    TaskqError,
    Unavailable,
)

# The errors that a request may raise. OSError includes TimeoutError.
FAILURES = (TaskqError, OSError)
# The pause before a failed request is sent again.
PAUSE_SECS = 0.5
# The minimum time between two warnings about the same outage.
WARNING_INTERVAL_SECS = 10.0

_OUTAGES = (ConnectionFailed, OutcomeUnknown, ProtocolError, Unavailable, OSError)
_CAPACITY_CODES = (ErrorCode.TOO_MANY_WORKERS, ErrorCode.TOO_MANY_CLAIMS)


def is_dismissal(error: BaseException) -> bool:
    """Returns whether a claim was refused because an operator has stopped the worker."""
    return isinstance(error, RequestRefused) and error.code == ErrorCode.WORKER_STOPPING


def is_temporary(error: BaseException) -> bool:
    """Returns whether a request that failed with this error may succeed later."""
    if isinstance(error, RequestRefused):
        invites_retry = error.retry_after > 0
        if invites_retry or error.code in _CAPACITY_CODES:
            return True
    return isinstance(error, _OUTAGES)


class Contact:
    """Records when the cluster last answered a worker.

    - `now`: the event loop's clock.
    - `warn`: logs a warning.
    - `gap_secs`: the longest normal time between two answers. After a longer silence, contact
      counts as lost.
    """

    def __init__(
        self, now: Callable[[], float], warn: Callable[[str], object], gap_secs: float
    ) -> None:
        self.now = now
        self.answered_at = now()
        # When contact was last restored, after an outage or a stall of this process.
        self.resumed_at = self.answered_at
        self._gap_secs = gap_secs
        self._warn = warn
        self._warned_at: float | None = None  # The last warning about the current outage, if any.

    @property
    def is_lost(self) -> bool:
        """Whether the cluster has been silent for longer than `gap_secs`."""
        return self.now() - self.answered_at > self._gap_secs

    def answered(self) -> None:
        """Records that a request has succeeded."""
        previous = self.answered_at
        self.answered_at = self.now()
        if self.answered_at - previous > self._gap_secs:
            self.resumed_at = self.answered_at
        if self._warned_at is not None:
            self._warned_at = None
            self._warn("The cluster is answering again.")

    def failed(self, error: BaseException) -> None:
        """Records that a request has failed and will be retried. Logs a warning if one is due."""
        now = self.now()
        if isinstance(error, RequestRefused) and not isinstance(error, Unavailable):
            # A refusal counts as an answer, unless it says that the cluster is unavailable.
            self.answered_at = now
        if self._warned_at is None or now - self._warned_at >= WARNING_INTERVAL_SECS:
            self._warned_at = now
            self._warn(
                f"A request failed and will be retried; the cluster last answered"
                f" {now - self.answered_at:.0f} s ago: {str(error) or 'timed out'}"
            )

    async def pause(self, error: BaseException) -> None:
        """Records a temporary error, and waits until the request may be retried."""
        self.failed(error)
        hint_secs = error.retry_after if isinstance(error, RequestRefused) else 0.0
        await real_sleep_async(max(hint_secs, PAUSE_SECS))

    async def repeat[Reply](
        self, request: Callable[..., Awaitable[Reply]], *arguments: object
    ) -> Reply:
        """Returns the reply to `request(*arguments)`, and retries after temporary errors."""
        while True:
            try:
                reply = await request(*arguments)
            except FAILURES as error:
                if not is_temporary(error):
                    raise
                await self.pause(error)
            else:
                self.answered()
                return reply
