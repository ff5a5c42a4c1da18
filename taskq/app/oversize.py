"""Signals and graphs that are too large raise ValueError, even if only the cluster can tell."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager

from taskq.errors import ErrorCode, InvalidRequest


class TooLarge(InvalidRequest, ValueError):
    """The cluster has refused a signal or a graph because of its size."""


@contextmanager
def oversize_as_value_error() -> Iterator[None]:
    """Raises `TooLarge` in place of a refusal with `PAYLOAD_TOO_LARGE`."""
    try:
        yield
    except InvalidRequest as error:
        if error.code != ErrorCode.PAYLOAD_TOO_LARGE:
            raise
        raise TooLarge(error.code, error.message) from None
