"""The names and releases of workers that have gone. Attempts store only the id of their worker.

    8 w <worker>   name and release      8 s <slot 8>   worker      8   the next slot

The slots are a ring: once it is full, each worker takes the place of the one that left first.
"""

from __future__ import annotations

from typing import Final

from taskq.machine.records import keys
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View
from taskq.machine.store.leases import Worker

# About 10 MB with usual names. It lasts a month if 300 workers are replaced ten times a day.
COUNT_MAX = 100_000

_BY_ID: Final = keys.FORMER_WORKER + b"w"
_SLOT: Final = keys.FORMER_WORKER + b"s"


def remember(view: View, worker: Worker) -> None:
    """Keeps the name and release of a worker. One that has left before keeps its slot."""
    if view.get(_BY_ID + worker.id) is None:
        record = view.get(keys.FORMER_WORKER)
        number: int = 0 if record is None else unpack(record)[0]
        slot = _SLOT + keys.u64(number)
        if (oldest := view.get(slot)) is not None:
            view.delete(_BY_ID + oldest)
        view.put(slot, worker.id)
        view.put(keys.FORMER_WORKER, pack((number + 1) % COUNT_MAX))
    view.put(_BY_ID + worker.id, pack(worker.name, worker.release))


def recall(view: View, worker_id: bytes) -> tuple[str, str]:
    """The name and release of a former worker; both empty if it is not known."""
    record = view.get(_BY_ID + worker_id)
    name, release = ("", "") if record is None else unpack(record)
    return name, release
