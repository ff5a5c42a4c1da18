"""Converts the cluster's "payload too large" error to a ValueError.

The client raises ValueError for a signal or a graph that it knows to be too large. Sometimes only
the cluster can tell. With this conversion, callers catch the same exception in both cases.
"""

from collections.abc import Iterator
from contextlib import contextmanager

from taskq.errors import ErrorCode, InvalidRequest


class TooLarge(InvalidRequest, ValueError):
    """The cluster has refused a signal or a graph because of its size."""


@contextmanager
def oversize_as_value_error() -> Iterator[None]:
    """Re-raises an `InvalidRequest` with the code `PAYLOAD_TOO_LARGE` as `TooLarge`."""
    try:
        yield
    except InvalidRequest as error:
        if error.code != ErrorCode.PAYLOAD_TOO_LARGE:
            raise
        raise TooLarge(error.code, error.message) from None
