"""Ids that make a command safe to repeat. The gateway repeats by itself after a lost answer, so it
fills in those that a client left out."""

from __future__ import annotations

from functools import cache
from typing import Any

from taskq.client.identifier import new_signal_key, new_task_id
from taskq.fields import Id, ListOf, core_of, kinds_of, record_in
from taskq.messages.mailbox import Deliver
from taskq.messages.steps import Signal

# Commands whose `key` tells a repeat.
SIGNALS = Signal, Deliver


@cache
def id_field_of(shape: Any) -> str | None:
    """The field by which the cluster recognises a repeat of such a command, if it has one."""
    kinds = ((name, core_of(kind)) for name, kind in kinds_of(shape).items())
    return next((name for name, kind in kinds if isinstance(kind, Id) and kind.repeatable), None)


def is_repeatable(shape: Any) -> bool:
    """Whether the cluster can recognise a repeat of such a command: by an id, or a signal's key."""
    return shape in SIGNALS or id_field_of(shape) is not None


def with_ids(command: Any) -> Any:
    """The command with an id; a batch of tasks with one for each."""
    if type(command) in SIGNALS:
        is_chosen = command.key or getattr(command, "ask", False)  # an asker must know its key
        return command if is_chosen else command._replace(key=new_signal_key())
    if (batch := _batch_field_of(command.__class__)) is not None:
        return command._replace(**{batch: [with_ids(one) for one in getattr(command, batch)]})
    name = id_field_of(command.__class__)
    if name is None or getattr(command, name) is not None:
        return command
    return command._replace(**{name: new_task_id()})


@cache
def _batch_field_of(shape: Any) -> str | None:
    kinds = kinds_of(shape).items()
    records = ((name, record_in(kind)) for name, kind in kinds if isinstance(kind, ListOf))
    return next((name for name, record in records if record and id_field_of(record)), None)
