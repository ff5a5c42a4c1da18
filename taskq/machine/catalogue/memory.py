"""Stores the catalogue of the task functions that workers have published.

An API key can be limited to the queues that match a pattern. API keys with the same pattern form a
*tenant*, which is named after the pattern. Unlimited API keys form the tenant "". A *publisher* is
one app name within one tenant.

The catalogue's records are stored under keys that begin with the character "6":

    6                    the catalogue's revision number, and the bytes that each tenant uses
    6a <hash>            a publisher, with its release history (`publishing.py`)
    6d <full name>       the module and the definition of a function
    6h <full name>       the function's *holders*, which are the publishers that provide it

In the last three kinds of record, the first field is the tenant that wrote the record. The record
counts against that tenant's quota.
"""

from bisect import bisect_left, insort
from collections import Counter
from collections.abc import Mapping, Set
from typing import Any

from taskq.errors import ErrorCode, Refusal, refuse
from taskq.limits import MIB
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View, pairs_of
from taskq.messages.catalogue import CATALOGUE_SIZE_MAX, SHARE_SIZE_MAX

FAMILY = b"6"
COUNTS = FAMILY
PUBLISHER = b"6a"
DEFINITION = b"6d"
HOLDERS = b"6h"
# Records must stay small, because a publisher's record is read whenever one of its workers starts.
RECORD_SIZE_MAX = MIB // 2
# Added to the size of each record, so that a quota also bounds the number of records.
_OVERHEAD = 512
# The number of records that are read at a time during startup.
_SCAN_COUNT = 1_000

# Key -> its new record, or None to delete it.
Changes = dict[bytes, bytes | None]


def full_name(queue: str, name: str) -> str:
    """Returns the unique name of a function. It is unambiguous, as queue names have no spaces."""
    return f"{queue} {name}"


def charge(key: bytes, record: bytes | None) -> dict[str, int]:
    """Returns `{tenant: bytes}` for the quota that a record uses, or `{}` if it is None."""
    if record is None:
        return {}
    tenant = unpack(record)[0]
    return {tenant: len(key) + len(record) + _OVERHEAD}


class Catalogue:
    """Reads and writes the catalogue's records, and enforces the quotas."""

    def __init__(self, view: View) -> None:
        self._view = view
        record = view.get(COUNTS)
        self.revision: int = 0  # Increases whenever a function changes.
        self._sizes: Counter[str] = Counter()  # The bytes that each tenant uses.
        self.names: list[str] = []  # The sorted full names of all functions.
        self._queues_by_name: dict[str, set[str]] = {}  # The same, by the name without its queue.
        if record is not None:
            self.revision, sizes = unpack(record)
            self._sizes.update(dict(sizes))
            # Every function has one HOLDERS record, so those keys provide all the names.
            pairs = pairs_of(view, HOLDERS, None, _SCAN_COUNT)
            for key, _ in pairs:
                self._add_name(key[len(HOLDERS) :].decode())

    def queues_with(self, task_name: str) -> Set[str]:
        """Returns the queues for which a function of this name is published."""
        return self._queues_by_name.get(task_name, frozenset())

    def _add_name(self, name: str) -> None:
        insort(self.names, name)
        queue, _, task_name = name.partition(" ")
        self._queues_by_name.setdefault(task_name, set()).add(queue)

    def _remove_name(self, name: str) -> None:
        del self.names[bisect_left(self.names, name)]
        queue, _, task_name = name.partition(" ")
        self._queues_by_name[task_name].remove(queue)
        if not self._queues_by_name[task_name]:
            del self._queues_by_name[task_name]

    def fields(self, kind: bytes, name: str) -> list[Any]:
        """Returns the fields of a function's record without the tenant, or [] if it is missing.

        `kind` is `DEFINITION` or `HOLDERS`, and `name` is the function's full name.
        """
        record = self._view.get(kind + name.encode())
        return [] if record is None else unpack(record)[1:]

    def write(self, changes: Mapping[bytes, bytes | None], revision: int) -> Refusal | None:
        """Writes all changes, or returns a refusal and writes none if they exceed a quota."""
        before = {key: self._view.get(key) for key in changes}
        changes = {key: record for key, record in changes.items() if record != before[key]}
        sizes = self._sizes.copy()
        for key, record in changes.items():
            sizes.subtract(charge(key, before[key]))
            sizes.update(charge(key, record))
        problem = _why_full(sizes, changes)
        if problem:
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
                    self._remove_name(name)
                elif before[key] is None:
                    self._add_name(name)
        if changes:
            self._sizes = +sizes  # The unary plus drops the tenants that use no bytes.
            self.revision = revision
            self._view.put(COUNTS, pack(revision, sorted(self._sizes.items())))
        return None


def _why_full(sizes: Counter[str], changes: Mapping[bytes, bytes | None]) -> str:
    """Returns a description of the first size limit that is exceeded, or an empty string."""
    if sizes.total() > CATALOGUE_SIZE_MAX:
        return f"the catalogue may have {CATALOGUE_SIZE_MAX // MIB} MiB"
    # The tenant "" has no quota of its own.
    if any(tenant and size > SHARE_SIZE_MAX for tenant, size in sizes.items()):
        return f"the keys of one pattern may publish {SHARE_SIZE_MAX // MIB} MiB"
    if any(len(record or b"") > RECORD_SIZE_MAX for record in changes.values()):
        return "the apps of this name have too many functions"
    return ""
