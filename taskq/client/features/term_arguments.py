"""The arguments of `submit` that become terms."""

from __future__ import annotations

from collections.abc import Sequence
from typing import TypedDict

from taskq.client.calls.moment import Duration


class TermArguments(TypedDict, total=False):
    """Further arguments of `submit`, which explains them."""

    unique: str | None
    unique_for: Duration | None
    on_conflict: str | None
    debounce: Duration | None
    debounce_max: Duration | None
    lane: str | int | None
    lane_concurrency: int | None
    limits: Sequence[str] | None
    notify: str | None


TERM_ARGUMENTS = tuple(TermArguments.__annotations__)
