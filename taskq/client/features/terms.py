"""Makes a task with terms from the arguments of a caller."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, TypedDict

from taskq.client.moment import Duration, duration_ms
from taskq.commands import SubmitTask
from taskq.messages.flow import NewTask
from taskq.terms import read_terms


class TermArguments(TypedDict, total=False):
    """Further arguments of `submit`, which explains them."""

    unique: str | None
    unique_for: Duration | None
    on_conflict: str | None
    debounce: Duration | None
    debounce_max: Duration | None
    lane: str | int | None
    lane_concurrency: int | None
    limits: Sequence[str] | None
    notify: str | None


TERM_ARGUMENTS = tuple(TermArguments.__annotations__)
_DURATIONS = ("unique_for", "debounce", "debounce_max")


def with_terms(command: SubmitTask, arguments: Mapping[str, Any]) -> SubmitTask | NewTask:
    """The task with its terms. Without any it stays a plain submit, which every cluster takes.

    Raises TypeError or ValueError naming the argument."""
    terms: dict[str, str] = {}
    for name, value in arguments.items():
        if name not in TERM_ARGUMENTS:
            raise TypeError(f"submit() got an unexpected keyword argument {name!r}")
        if value is None:
            continue
        if name in _DURATIONS:
            terms[f"{name}_ms"] = str(duration_ms(value, name))
        elif text := _text(name, value):
            terms[name] = text
    if not terms:
        return command
    try:
        read_terms(terms)
    except ValueError as error:
        raise ValueError(str(error).replace("_ms", "")) from None
    return NewTask(*command, terms)


def _text(name: str, value: Any) -> str:
    if name == "lane_concurrency":
        if type(value) is not int or value < 1:
            raise ValueError(f"{name}: a whole number from 1, or None, not {value!r}")
        return str(value)
    if name == "lane" and type(value) is int:
        return str(value)
    if name == "limits" and isinstance(value, (list, tuple, set, frozenset)):
        return ",".join([_text(name, one) for one in value])
    if not isinstance(value, str):
        raise TypeError(f"{name}: text, not {type(value).__name__}")
    if not value:
        raise ValueError(f"{name}: empty; give None for no {name}")
    return value
