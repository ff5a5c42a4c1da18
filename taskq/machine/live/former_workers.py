"""Remembers the name and app release of workers that have left the cluster.

A task's attempts store only a worker id, so queries look up the name and release here. The keys
begin with the literal character `8`:

    8 w <worker id>      the worker's name and release
    8 s <slot number>    the id of the worker in that slot
    8                    the number of the next slot to use

The slots form a ring buffer. When it is full, each new worker replaces the oldest.
"""

from typing import Final

from taskq.machine.records import keys
from taskq.machine.records.record import pack, unpack
from taskq.machine.records.view import View
from taskq.machine.store.leases import Worker

# The number of slots. A full buffer takes about 10 MB. It covers a month of history if 300 workers
# are replaced ten times a day.
COUNT_MAX = 100_000

_BY_ID: Final = keys.FORMER_WORKER + b"w"
_SLOT: Final = keys.FORMER_WORKER + b"s"


def remember(view: View, worker: Worker) -> None:
    """Stores a worker's name and release. A worker that is already stored keeps its slot."""
    if view.get(_BY_ID + worker.id) is None:
        record = view.get(keys.FORMER_WORKER)
        number: int = 0 if record is None else unpack(record)[0]
        slot = _SLOT + keys.u64(number)
        oldest = view.get(slot)
        if oldest is not None:
            view.delete(_BY_ID + oldest)
        view.put(slot, worker.id)
        view.put(keys.FORMER_WORKER, pack((number + 1) % COUNT_MAX))
    view.put(_BY_ID + worker.id, pack(worker.name, worker.release))


def recall(view: View, worker_id: bytes) -> tuple[str, str]:
    """Returns the (name, release) of a former worker, or empty strings if it is unknown."""
    record = view.get(_BY_ID + worker_id)
    if record is None:
        return "", ""
    name, release = unpack(record)
    return name, release
