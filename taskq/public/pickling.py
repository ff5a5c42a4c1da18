"""Loads the pickles that older versions wrote of the public records, such as `TaskStatus`.

Users keep such values in caches and session stores, which outlast a deploy. A frozen dataclass is
pickled as a list of its values, so add a new field at the end, and give it a default.
"""

from collections.abc import Iterable
from dataclasses import MISSING, Field, fields, is_dataclass
from typing import Any

from taskq.client.output import Again, Piece


def accept_older_pickles(exported: Iterable[Any]) -> None:
    """Lets every frozen dataclass among `exported` load pickles that lack its newer fields."""
    for kind in exported:
        is_frozen = is_dataclass(kind) and kind.__dataclass_params__.frozen  # type: ignore[union-attr]
        if is_frozen and hasattr(kind, "__slots__"):
            kind.__setstate__ = _restore_record
    Again.__setstate__ = _restore_again  # type: ignore[attr-defined]
    Piece.__setstate__ = _restore_piece  # type: ignore[attr-defined]


def _restore_record(record: Any, values: list[object]) -> None:
    for index, member in enumerate(fields(record)):
        value = values[index] if index < len(values) else _default_of(member)
        object.__setattr__(record, member.name, value)


def _default_of(member: Field[Any]) -> object:
    if member.default_factory is MISSING:
        return member.default
    return member.default_factory()


def _restore_again(again: Again, values: list[object]) -> None:
    """Restores an `Again`. Version 0.5.0 inserted `step_name` as its second field."""
    match values:
        case [step, number, cursor]:
            _restore_record(again, [step, step, number, cursor])
        case _:
            _restore_record(again, values)


def _restore_piece(piece: Piece, state: tuple[None, dict[str, object]]) -> None:
    """Restores a `Piece`. Before version 0.5.0, it had no `step_name`."""
    _, attributes = state
    for name, value in {"step_name": attributes.get("step"), **attributes}.items():
        setattr(piece, name, value)
