"""What a row holds: a msgpack array of the format's version, the kind, and the kind's fields.

The payload or value is encoded already, so a relay needs neither the app's code nor its keys.
"""

from __future__ import annotations

from hashlib import sha256
from typing import Any, NamedTuple
from uuid import UUID

import msgpack

from taskq.commands import SubmitTask
from taskq.errors import ProtocolError
from taskq.fields import compile_make
from taskq.messages.flow import NewTask, Submit, ordered_lane
from taskq.protocol.unpack import unpack

_SUBMIT, _SIGNAL, _START = "submit", "signal", "start"
# The format that each kind came with. An older relay lets a row of a later format wait, and the
# rows behind it that have its subject.
_VERSIONS = {_SUBMIT: 1, _SIGNAL: 1, _START: 2}
VERSION = max(_VERSIONS.values())


class SignalEntry(NamedTuple):
    """A signal to the holder of the key `unique` in `queue`, or else to the task that the submit
    with the id `to` has made or joined."""

    to: bytes
    queue: str
    unique: str
    name: str
    key: str
    value: bytes


class StartEntry(NamedTuple):
    """A signal to the holder of the unique key of `task`, which is submitted if there is none."""

    name: str
    key: str
    value: bytes
    task: NewTask

    @property
    def unique(self) -> str:
        """The unique key."""
        return self.task.terms.get("unique", "")


AnySignal = SignalEntry | StartEntry
Entry = Submit | AnySignal
_KINDS: dict[type, str] = {SignalEntry: _SIGNAL, StartEntry: _START}
_START_TYPES = [str, str, bytes, list]
_SIGNAL_TYPES = [bytes, str, str, str, str, bytes]


class NewerFormat(ValueError):
    """A later version of taskq has written the row."""


def encode(entry: Entry) -> bytes:
    """The body of a row."""
    kind = _KINDS.get(type(entry), _SUBMIT)
    body: bytes = msgpack.packb([_VERSIONS[kind], kind, *entry])
    return body


def decode(body: bytes) -> Entry:
    """The entry in a row. Raises NewerFormat, or ValueError if the row is damaged."""
    try:
        version, kind, *fields = unpack(body)
    except (ProtocolError, TypeError, ValueError):
        version, kind, fields = None, None, []
    if type(version) is int and version > VERSION:
        raise NewerFormat(f"the row has format {version}; upgrade taskq where the relay runs")
    entry: Entry | None = None
    is_known, types = (kind, version) in list(_VERSIONS.items()), list(map(type, fields))
    if is_known and kind == _SIGNAL and types == _SIGNAL_TYPES:
        entry = SignalEntry(*fields) if fields[2] or len(fields[0]) == 16 else None
    elif is_known and kind == _START and types == _START_TYPES:
        name, key, value, start = fields
        if isinstance(task := _submit_in(start), NewTask) and task.terms.get("unique"):
            entry = StartEntry(name, key, value, task)
    elif is_known and kind == _SUBMIT:
        entry = _submit_in(fields)
    if entry is None:
        raise ValueError("the row is damaged, or was not written by outbox.add")
    return entry


def _submit_in(fields: list[Any]) -> Submit | None:
    for shape in (SubmitTask, NewTask):
        if len(fields) == len(shape._fields) and fields[0] is not None:
            task: Submit | None = compile_make(shape)(*fields)
            return task
    return None


def subject_of(entry: Entry) -> str:
    """What an entry is about: a task's id, or a hash of a unique key or of an ordered lane. The
    rows of one subject are sent in order."""
    if isinstance(entry, StartEntry):
        entry = entry.task
    if isinstance(entry, SignalEntry):
        task_id, unique = entry.to, entry.unique
    else:
        task_id = entry.id or b""
        unique = entry.terms.get("unique", "") if isinstance(entry, NewTask) else ""
    if key := unique or ordered_lane(entry):
        return sha256(f"{entry.queue}\0{key}".encode()).hexdigest()[:32]
    return str(UUID(bytes=task_id))


def describe(body: bytes) -> str:
    """A row's entry for people, without its payload or value."""
    try:
        entry = decode(body)
    except ValueError:
        return "unreadable"
    if isinstance(entry, StartEntry):
        return f"signal {entry.name} to {entry.unique}, with start"
    if not isinstance(entry, SignalEntry):
        return f"task {entry.name or entry.queue} {UUID(bytes=entry.id)}"
    return f"signal {entry.name} to {entry.unique or UUID(bytes=entry.to)}"
