"""The records of the catalogue, and the names of its functions in memory.

    6                       the revision, and the bytes that each tenant has
    6 a <hash 16>           a publisher: the programs of one app's name and one tenant
    6 d <queue> 20 <name>   the module and the definition of a function
    6 h <queue> 20 <name>   the publishers that have this function

A tenant is the pattern of a limited key; it is empty for all other keys. Each record but the first
begins with the tenant that has written it, and counts towards that tenant's share.
"""

from __future__ import annotations

from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Mapping
from typing import Any

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import MIB
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View, pairs_of
from taskq.messages.catalogue import CATALOGUE_SIZE_MAX, SHARE_SIZE_MAX

FAMILY = COUNTS = b"6"
PUBLISHER, DEFINITION, HOLDERS = b"6a", b"6d", b"6h"
# A publisher's record is read whole whenever one of its workers starts.
RECORD_SIZE_MAX = MIB // 2
# What a record costs beside its bytes. It bounds their number.
_OVERHEAD = 512
_SCAN_COUNT = 1_000

# Key -> its new record, or None to delete it.
Changes = dict[bytes, bytes | None]


def full_name(queue: str, name: str) -> str:
    """What tells a function from all others. The name of a queue has no space."""
    return f"{queue} {name}"


def charge(key: bytes, record: bytes | None) -> dict[str, int]:
    """The tenant of a record, and its cost in bytes."""
    return {} if record is None else {unpack(record)[0]: len(key) + len(record) + _OVERHEAD}


class Catalogue:
    """Reads and writes the records."""

    def __init__(self, view: View) -> None:
        self._view = view
        record = view.get(COUNTS)
        revision, sizes = (0, []) if record is None else unpack(record)
        # One more whenever a function changes.
        self.revision: int = revision
        self._sizes: Counter[str] = Counter(dict(sizes))
        pairs = [] if record is None else pairs_of(view, HOLDERS, None, _SCAN_COUNT)
        # Full names, sorted.
        self.names = [key[len(HOLDERS) :].decode() for key, _ in pairs]

    def fields(self, kind: bytes, name: str) -> list[Any]:
        """The definition or the holders of a function, without the tenant. Empty if it has none."""
        record = self._view.get(kind + name.encode())
        return [] if record is None else unpack(record)[1:]

    def write(self, changes: Mapping[bytes, bytes | None], revision: int) -> Refusal | None:
        """Makes all changes, or none if there is no room."""
        before = {key: self._view.get(key) for key in changes}
        changes = {key: record for key, record in changes.items() if record != before[key]}
        sizes = self._sizes.copy()
        for key, record in changes.items():
            sizes.subtract(charge(key, before[key]))
            sizes.update(charge(key, record))
        if problem := _why_full(sizes, changes):
            advice = "remove obsolete functions with DELETE /v1/queues/QUEUE/functions/NAME"
            return refuse(ErrorCode.WRONG_STATE, f"{problem}: {advice}")
        for key, record in changes.items():
            if record is None:
                self._view.delete(key)
            else:
                self._view.put(key, record)
            if key.startswith(HOLDERS):
                name = key[len(HOLDERS) :].decode()
                if record is None:
                    del self.names[bisect_left(self.names, name)]
                elif before[key] is None:
                    insort(self.names, name)
        if changes:
            self._sizes, self.revision = +sizes, revision
            self._view.put(COUNTS, pack(revision, sorted(self._sizes.items())))
        return None


def _why_full(sizes: Counter[str], changes: Mapping[bytes, bytes | None]) -> str:
    if sizes.total() > CATALOGUE_SIZE_MAX:
        return f"the catalogue may have {CATALOGUE_SIZE_MAX // MIB} MiB"
    if any(tenant and size > SHARE_SIZE_MAX for tenant, size in sizes.items()):
        return f"the keys of one pattern may publish {SHARE_SIZE_MAX // MIB} MiB"
    if any(len(record or b"") > RECORD_SIZE_MAX for record in changes.values()):
        return "the apps of this name have too many functions"
    return ""
