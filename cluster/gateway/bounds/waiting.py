"""Bounds on waiting calls: requests with a wait, event streams and the streams of workers. Pure.

Each API key has a bound, and so has the gateway. The last tenth of the gateway's room is kept for
keys that have little of it, so a few keys at their bounds keep no other key out.
"""

from __future__ import annotations

from collections import Counter

from taskq.errors import ErrorCode, Unavailable

RETRY_AFTER_SECS = 1.0
# A key that has fewer places than this may use the last tenth.
FEW = 20


class Room:
    """Places for calls of one kind. `what` names them in errors. A bound is a number and what sets
    it. `per_key` is None if clients have no keys."""

    def __init__(self, what: str, in_all: tuple[int, str], per_key: tuple[int, str] | None) -> None:
        self._what = what
        self._in_all = in_all
        self._per_key = per_key
        self._counts: Counter[str | None] = Counter()
        self.count = 0

    def why_full(self, key: str | None) -> Unavailable | None:
        """The error for one more call with this key; None if there is a place."""
        own, (most, setting) = self._counts[key], self._in_all
        if self._per_key is not None and own >= self._per_key[0]:
            return self._full("this API key", *self._per_key)
        if self.count >= most:
            return self._full("this node", most, setting)
        if self._per_key is not None and own >= FEW and self.count >= most - most // 10:
            return self._full("this node", most, f"{setting}; the last tenth is for other keys")
        return None

    def _full(self, who: str, most: int, setting: str) -> Unavailable:
        text = f"{who} has reached its limit of {most} {self._what} ({setting})"
        return Unavailable(ErrorCode.TOO_MANY_REQUESTS, text, RETRY_AFTER_SECS)

    def enter(self, key: str | None) -> None:
        """Takes a place."""
        self._counts[key] += 1
        self.count += 1

    def leave(self, key: str | None) -> None:
        """Gives a place back."""
        self.count -= 1
        self._counts[key] -= 1
        if not self._counts[key]:
            del self._counts[key]
