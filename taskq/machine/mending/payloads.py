"""Replaces each lost payload: by the original, if the log still has its submit, or by a *stand-in*.

A stand-in has the size of the lost payload. The state is then consistent, and the log's remaining
entries have the effect that they had with the real payload.
"""

from collections.abc import Iterable, Iterator
from functools import cached_property
from typing import Any, Final

from taskq.commands import SubmitTask, SubmitTasks
from taskq.machine.mending.records import StoredState, tasks_outside_pages
from taskq.machine.records import keys
from taskq.machine.records.entry import decode_entry
from taskq.machine.records.record import pack, pack_raw, unpack_raw
from taskq.machine.store.pages.page import GONE, Page, is_payload_in_page
from taskq.machine.store.pages.payloads import decode_payloads, payloads_key
from taskq.machine.store.task import BEGUN, Task
from taskq.machine.store.tasks import has_payload_record
from taskq.messages.flow import Enqueue

# No JSON, msgpack or UTF-8 text begins with this byte, so a function cannot get it as arguments.
LOST_PAYLOAD: Final = b"\xc1 this payload was lost to damage on the disk "


def stand_in(size: int) -> bytes:
    """Returns the stand-in for a payload of this size."""
    return LOST_PAYLOAD.ljust(size)[:size]


class Substitutes:
    """Provides what takes the place of a lost payload. `entries` are read only if there is one."""

    def __init__(self, entries: Iterable[bytes]) -> None:
        self._entries = entries
        self.stood_in: list[bytes] = []  # the ids of the tasks that got stand-ins

    def payload_for(self, task: Task) -> bytes:
        """Returns a task's original payload, or else a stand-in."""
        logged = self._logged.get((task.id, task.submitted_wall))
        # A restart of a workflow, and a later submit with the same unique key, replace a payload.
        may_differ = task.steps & BEGUN or (task.terms is not None and task.terms.unique)
        if logged is not None and len(logged) == task.payload_size and not may_differ:
            return logged
        self.stood_in.append(task.id)
        return stand_in(task.payload_size)

    @cached_property
    def _logged(self) -> dict[tuple[bytes | None, int], bytes | None]:
        """The submitted payloads by task id and wall time. None means that several differ."""
        logged: dict[tuple[bytes | None, int], bytes | None] = {}
        for entry in self._entries:
            _, wall, commands = decode_entry(entry)
            for submit in _submits_in(commands):
                if logged.setdefault((submit.id, wall), submit.payload) != submit.payload:
                    logged[submit.id, wall] = None
        return logged


def _submits_in(commands: list[Any]) -> Iterator[SubmitTask]:
    for command in commands:
        if isinstance(command, SubmitTask):
            yield command
        elif isinstance(command, SubmitTasks | Enqueue):
            # The items are plain lists. Those of `Enqueue` have their terms as a further field.
            items: list[Any] = command.tasks
            yield from (SubmitTask(*fields[: len(SubmitTask._fields)]) for fields in items)


def replace_lost_payloads(records: StoredState, substitutes: Substitutes) -> None:
    """Stores a substitute for each payload that is missing."""
    for task in tasks_outside_pages(records):
        _fill_own_record(records, task, substitutes)
    for key, record in records.iterate(keys.PAGE):
        _fill_page(records, Page.decode(keys.from_u64(key[1:]), record), substitutes)


def _fill_own_record(records: StoredState, task: Task, substitutes: Substitutes) -> None:
    if not has_payload_record(task):
        return
    record = records.get(keys.PAYLOAD + task.id)
    # A record of another size is an older payload that has reappeared.
    if record is None or len(unpack_raw(record)) != task.payload_size:
        records.put(keys.PAYLOAD + task.id, pack_raw(substitutes.payload_for(task)))


def _fill_page(records: StoredState, page: Page, substitutes: Substitutes) -> None:
    if not page.unfinished_count:
        return
    record = records.get(payloads_key(page.number))
    stored = {} if record is None else dict(enumerate(decode_payloads(record)))
    payloads = [b""] * len(page.ids)
    for row in (row for row, row_state in enumerate(page.states) if row_state != GONE):
        task = page.task(row)
        _fill_own_record(records, task, substitutes)
        if is_payload_in_page(task):
            payloads[row] = stored.get(row, b"")
            if len(payloads[row]) != task.payload_size:
                payloads[row] = substitutes.payload_for(task)
    if payloads != list(stored.values()):
        records.put(payloads_key(page.number), pack(payloads))
