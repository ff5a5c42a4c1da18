"""Encodes and decodes *entries*, the tasks and signals that are stored in the outbox's rows.

An entry is stored as the msgpack array `[version, kind, *fields]`. The task's payload or the
signal's value is already serialized and encrypted. The relay that sends the rows therefore needs
neither the app's code nor its encryption keys.
"""

from hashlib import sha256
from typing import Any, NamedTuple
from uuid import UUID

import msgpack

from taskq.commands import SubmitTask
from taskq.errors import ProtocolError
from taskq.fields import compile_make
from taskq.messages.flow import NewTask, Submit, ordered_lane
from taskq.protocol.unpack import unpack

_TASK_ID_SIZE = 16
# Each row has a *subject*, which identifies its task or unique key (see `subject_of`). A subject
# that is a hash has this many hex digits.
_SUBJECT_LENGTH = 32

_SUBMIT = "submit"
_SIGNAL = "signal"
_START = "start"
# The format version that introduced each kind. If a relay does not support a row's version, that
# row and the later rows of its subject wait until the relay is upgraded.
_VERSIONS = {_SUBMIT: 1, _SIGNAL: 1, _START: 2}
VERSION = max(_VERSIONS.values())


class SignalEntry(NamedTuple):
    """A signal to an existing workflow, which is addressed by its unique key or by an id."""

    # The id with which the receiver was submitted. It is used only if `unique` is empty.
    to: bytes
    queue: str
    # The unique key that the receiver holds in `queue`, or "".
    unique: str
    # The signal's name.
    name: str
    # Identifies this signal, so that the cluster can ignore duplicates.
    key: str
    value: bytes


class StartEntry(NamedTuple):
    """A signal that starts its workflow if necessary. See `SignalEntry` for the first fields."""

    name: str
    key: str
    value: bytes
    # The workflow to submit if no task holds its unique key. The key's holder gets the signal.
    task: NewTask

    @property
    def unique(self) -> str:
        """The unique key of the receiver."""
        return self.task.terms.get("unique", "")


AnySignal = SignalEntry | StartEntry
Entry = Submit | AnySignal
_KINDS: dict[type, str] = {SignalEntry: _SIGNAL, StartEntry: _START}
# The types of the fields of `StartEntry` and `SignalEntry` after decoding with msgpack.
_START_TYPES = [str, str, bytes, list]
_SIGNAL_TYPES = [bytes, str, str, str, str, bytes]


class NewerFormat(ValueError):
    """A later version of taskq has written the row."""


def encode(entry: Entry) -> bytes:
    """Returns an entry as bytes for the column `body`."""
    kind = _KINDS.get(type(entry), _SUBMIT)
    body: bytes = msgpack.packb([_VERSIONS[kind], kind, *entry])
    return body


def decode(body: bytes) -> Entry:
    """Returns the entry in a row's body. Raises NewerFormat, or ValueError if it is damaged."""
    try:
        version, kind, *fields = unpack(body)
    except ProtocolError, TypeError, ValueError:
        version = None
        kind = None
        fields = []
    if type(version) is int and version > VERSION:
        raise NewerFormat(f"the row has format {version}; upgrade taskq where the relay runs")
    entry: Entry | None = None
    # The kind must be known, and the row must have that kind's version.
    if isinstance(kind, str) and (kind, version) in _VERSIONS.items():
        entry = _entry_in(kind, fields)
    if entry is None:
        raise ValueError("the row is damaged, or was not written by outbox.add")
    return entry


def _entry_in(kind: str, fields: list[Any]) -> Entry | None:
    """Builds an entry of a known kind from its fields. Returns None if they are invalid."""
    if kind == _SUBMIT:
        return _submit_in(fields)
    field_types = [type(field) for field in fields]
    if kind == _SIGNAL and field_types == _SIGNAL_TYPES:
        signal = SignalEntry(*fields)
        if signal.unique or len(signal.to) == _TASK_ID_SIZE:
            return signal
    if kind == _START and field_types == _START_TYPES:
        name, key, value, task_fields = fields
        task = _submit_in(task_fields)
        if isinstance(task, NewTask) and task.terms.get("unique"):
            return StartEntry(name, key, value, task)
    return None


def _submit_in(fields: list[Any]) -> Submit | None:
    """Builds a submit command from its fields. Returns None if they are invalid.

    The number of fields determines the command. The first field is the task's id, which is
    required.
    """
    for command_class in (SubmitTask, NewTask):
        if len(fields) == len(command_class._fields) and fields[0] is not None:
            task: Submit | None = compile_make(command_class)(*fields)
            return task
    return None


def subject_of(entry: Entry) -> str:
    """Returns the *subject* of an entry. Rows with the same subject are sent in order.

    The subject is a hash of the task's unique key, if it has one. Otherwise, if the task's lane
    (its part of the queue) must run in order, the subject is a hash of that lane. In all other
    cases, the subject is the task's id.
    """
    if isinstance(entry, StartEntry):
        entry = entry.task
    if isinstance(entry, SignalEntry):
        task_id = entry.to
        unique = entry.unique
    else:
        task_id = entry.id or b""
        unique = entry.terms.get("unique", "") if isinstance(entry, NewTask) else ""
    key = unique or ordered_lane(entry)
    if key:
        return sha256(f"{entry.queue}\0{key}".encode()).hexdigest()[:_SUBJECT_LENGTH]
    return str(UUID(bytes=task_id))


def describe(body: bytes) -> str:
    """Returns a short description of a row's entry, which omits the payload or value."""
    try:
        entry = decode(body)
    except ValueError:
        return "unreadable"
    if isinstance(entry, StartEntry):
        return f"signal {entry.name} to {entry.unique}, with start"
    if not isinstance(entry, SignalEntry):
        return f"task {entry.name or entry.queue} {UUID(bytes=entry.id)}"
    return f"signal {entry.name} to {entry.unique or UUID(bytes=entry.to)}"
