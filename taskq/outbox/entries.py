"""What a row holds: a msgpack array of the format's version, the kind, and the kind's fields.

The payload or value is encoded already, so a relay needs neither the app's code nor its keys.
"""

from __future__ import annotations

from hashlib import sha256
from typing import NamedTuple
from uuid import UUID

import msgpack

from taskq.commands import SubmitTask
from taskq.errors import ProtocolError
from taskq.fields import compile_make
from taskq.messages.flow import NewTask, Submit, ordered_lane
from taskq.protocol.unpack import unpack

VERSION = 1
_SUBMIT, _SIGNAL = "submit", "signal"


class SignalEntry(NamedTuple):
    """A signal to the holder of the key `unique` in `queue`, or else to the task that the submit
    with the id `to` has made or joined."""

    to: bytes
    queue: str
    unique: str
    name: str
    key: str
    value: bytes


Entry = Submit | SignalEntry
_SIGNAL_TYPES = [bytes, str, str, str, str, bytes]


class NewerFormat(ValueError):
    """A later version of taskq has written the row."""


def encode(entry: Entry) -> bytes:
    """The body of a row."""
    kind = _SIGNAL if isinstance(entry, SignalEntry) else _SUBMIT
    body: bytes = msgpack.packb([VERSION, kind, *entry])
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
    if version == VERSION and kind == _SIGNAL and list(map(type, fields)) == _SIGNAL_TYPES:
        entry = SignalEntry(*fields) if fields[2] or len(fields[0]) == 16 else None
    elif version == VERSION and kind == _SUBMIT and fields and fields[0] is not None:
        for shape in (SubmitTask, NewTask):
            if len(fields) == len(shape._fields):
                entry = compile_make(shape)(*fields)
    if entry is None:
        raise ValueError("the row is damaged, or was not written by outbox.add")
    return entry


def subject_of(entry: Entry) -> str:
    """What an entry is about: a task's id, or a hash of a unique key or of an ordered lane. The
    rows of one subject are sent in order."""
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
    if not isinstance(entry, SignalEntry):
        return f"task {entry.name or entry.queue} {UUID(bytes=entry.id)}"
    return f"signal {entry.name} to {entry.unique or UUID(bytes=entry.to)}"
