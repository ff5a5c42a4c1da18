"""Reads as much of an undecodable request as is needed to refuse it.

`unpack` gives up on a request that is far beyond a limit. Closing the connection would tell the
client nothing: it would resend the request, and its other requests would be lost each time. So this
module finds the request's id, and the field that is too long. It reads only the headers of arrays
and maps, and allocates nothing for their items.
"""

from collections.abc import Iterator
from io import BytesIO
from itertools import islice
from typing import Any

import msgpack

from taskq.fields import Kind, ListOf, MapOf, Maybe, Record, kinds_of
from taskq.limits import KIB
from taskq.protocol.unpack import LARGE_ARRAY_COUNT_MAX, LONG_ARRAYS_SIZE_MAX

# The search for the faulty field ends after this many values, because it blocks the node.
_VISIT_COUNT_MAX = 20_000
_READ_SIZE = 64 * KIB
# The first bytes of msgpack's arrays and maps.
_ARRAY_MARKERS = frozenset((*range(0x90, 0xA0), 0xDC, 0xDD))
_MAP_MARKERS = frozenset((*range(0x80, 0x90), 0xDE, 0xDF))
_UNREADABLE = (msgpack.UnpackException, ValueError, IndexError)


class UndecodableRequest:
    """Reads a payload from its beginning. Call `request_id` first."""

    def __init__(self, payload: bytes) -> None:
        self._encoded = payload
        self._unpacker = msgpack.Unpacker(
            BytesIO(payload), read_size=_READ_SIZE, max_array_len=0, max_map_len=0
        )

    def request_id(self) -> Any:
        """Returns the value in the place of the request id, or None if it cannot be read."""
        try:
            if self._unpacker.read_array_header() < 2:
                return None
            self._unpacker.unpack()  # the format
            return self._unpacker.unpack()
        except _UNREADABLE:
            return None

    def problem(self, shape: type) -> str:
        """Describes the first array or map that `shape` does not allow, or returns ""."""
        try:
            self._unpacker.unpack()  # the deadline
            problems = islice(self._visit(Record(shape), ""), _VISIT_COUNT_MAX)
            return next(filter(None, problems), "")
        except _UNREADABLE:
            return ""

    def _visit(self, kind: Kind, path: str) -> Iterator[str]:
        """Yields a problem or "" for the next value, and for each value inside it."""
        inner = kind.inner if isinstance(kind, Maybe) else kind
        marker = self._encoded[self._unpacker.tell()]
        if marker in _ARRAY_MARKERS:
            count = self._unpacker.read_array_header()
            found = f"list of {count}"
            items = _items_of_array(inner, count, path)
        elif marker in _MAP_MARKERS:
            count = self._unpacker.read_map_header()
            found = f"dict of {count}"
            items = _items_of_map(inner, count, path)
        else:
            self._unpacker.skip()
            yield ""
            return
        if items is None:
            yield f"{path or 'fields'}: must be {kind.allowed()}, got {found}"
            return
        if len(items) > LARGE_ARRAY_COUNT_MAX and len(self._encoded) > LONG_ARRAYS_SIZE_MAX:
            yield (
                f"{path}: must have at most {LARGE_ARRAY_COUNT_MAX} items in a request of more than"
                f" {LONG_ARRAYS_SIZE_MAX} bytes, got {found}"
            )
            return
        yield ""
        for item_kind, item_path in items:
            yield from self._visit(item_kind, item_path)


def _items_of_array(kind: Kind, count: int, path: str) -> list[tuple[Kind, str]] | None:
    """Returns the kind and the path of each item, or None if `kind` allows no such array."""
    if isinstance(kind, ListOf) and count <= kind.count_max:
        return [(kind.inner, f"{path}[{position}]") for position in range(count)]
    if isinstance(kind, Record) and count <= len(kinds_of(kind.shape)):
        prefix = f"{path}." if path else ""
        fields = islice(kinds_of(kind.shape).items(), count)
        return [(field_kind, prefix + name) for name, field_kind in fields]
    return None


def _items_of_map(kind: Kind, count: int, path: str) -> list[tuple[Kind, str]] | None:
    """Returns the kind and the path of each key and value, or None if `kind` allows no such map."""
    if isinstance(kind, MapOf) and count <= kind.count_max:
        return [(kind.key, f"{path}: a key"), (kind.value, f"{path}: a value")] * count
    return None
