"""Makes a task with terms from the arguments of a caller."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Any

from taskq.client.calls.moment import duration_ms
from taskq.client.features.term_arguments import TERM_ARGUMENTS
from taskq.commands import SubmitTask
from taskq.messages.flow import NewTask
from taskq.primitives.exact import exact
from taskq.terms import read_terms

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
    if terms.get("debounce_ms") == "0" and _may_debounce(command, terms):
        terms["debounce_ms"] = "1"  # 0 means none on the wire, and the submit would only join
    try:
        read_terms(terms)
    except ValueError as error:
        raise ValueError(str(error).replace("_ms", "")) from None
    return tuple.__new__(NewTask, (*command, terms))  # the call takes twice as long


def _may_debounce(command: SubmitTask, terms: dict[str, str]) -> bool:
    has_time = bool(command.delay_ms) or command.run_at_wall_ms is not None
    return "unique" in terms and not (has_time or terms.keys() & {"unique_for_ms", "on_conflict"})


def _text(name: str, value: Any) -> str:
    value = exact(value)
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
