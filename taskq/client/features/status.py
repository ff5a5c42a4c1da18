"""Makes the status that a caller gets from the view that a node sends."""

from __future__ import annotations

from dataclasses import fields
from typing import Any, TypeVar

Status = TypeVar("Status")


def status_of(kind: type[Status], view: Any, /, **converted: Any) -> Status:
    """A dataclass with the `converted` fields, and the view's own values in all others."""
    same = {one.name for one in fields(kind)} - converted.keys()  # type: ignore[arg-type]
    return kind(**{name: getattr(view, name) for name in same}, **converted)
