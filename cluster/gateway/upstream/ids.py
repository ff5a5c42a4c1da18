"""Adds the ids that make a command safe to retry.

The cluster recognizes a repeated command by its id. The gateway retries a command when the reply is
lost, so it generates any id that the client left out. A `shape` is the class of a command.
"""

from functools import cache
from typing import Any

from taskq.client.identifier import new_signal_key, new_task_id
from taskq.fields import Id, ListOf, core_of, kinds_of, record_in
from taskq.messages.mailbox import Deliver
from taskq.messages.steps import Signal

# These commands send a signal to a workflow. Their repeats are recognized by their `key` field,
# rather than by an id.
SIGNALS = Signal, Deliver


@cache
def id_field_of(shape: Any) -> str | None:
    """Returns the name of the id field that identifies repeats, or None if there is none."""
    # A field's `kind` is its declared type. `core_of` unwraps optional and list types.
    for name, kind in kinds_of(shape).items():
        core_kind = core_of(kind)
        if isinstance(core_kind, Id) and core_kind.repeatable:
            return name
    return None


def is_repeatable(shape: Any) -> bool:
    """Returns whether the cluster can recognize a repeat of a command of this class."""
    return shape in SIGNALS or id_field_of(shape) is not None


def with_ids(command: Any) -> Any:
    """Returns the command with its missing id generated.

    In a batch, each member gets an id.
    """
    if type(command) in SIGNALS:
        # A sender that sets `ask` needs the key later, to fetch the workflow's answer. So that
        # sender must choose the key itself.
        if command.key or getattr(command, "ask", False):
            return command
        return command._replace(key=new_signal_key())
    batch_field = _batch_field_of(command.__class__)
    if batch_field is not None:
        members = [with_ids(member) for member in getattr(command, batch_field)]
        return command._replace(**{batch_field: members})
    name = id_field_of(command.__class__)
    if name is None or getattr(command, name) is not None:
        return command
    return command._replace(**{name: new_task_id()})


@cache
def _batch_field_of(shape: Any) -> str | None:
    """Returns the name of the list field whose members have ids, or None if there is none."""
    for name, kind in kinds_of(shape).items():
        if isinstance(kind, ListOf):
            member_shape = record_in(kind)
            if member_shape and id_field_of(member_shape):
                return name
    return None
