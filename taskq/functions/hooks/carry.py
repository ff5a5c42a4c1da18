"""Context variables that travel from a submit to its run, each as JSON in a header."""

from __future__ import annotations

import json
import logging
from collections.abc import Iterable, Mapping
from contextvars import Context, ContextVar, copy_context
from typing import Any

from taskq.limits import HEADER_SIZE_MAX
from taskq.typed.codec import JSON, json_data

_log = logging.getLogger("taskq.client")

HEADER_PREFIX = "taskq-carry-"

_Variables = Iterable[Any] | ContextVar[Any]


class Carry:
    """The variables of `App(carry=..., unique_ignores=...)`. Raises TypeError or ValueError, naming
    the argument."""

    def __init__(
        self, variables: _Variables = (), unique_ignores: _Variables | None = None
    ) -> None:
        self.by_header: dict[str, ContextVar[Any]] = {}
        for variable in _listed("carry", variables):
            if self.by_header.setdefault(HEADER_PREFIX + variable.name, variable) is not variable:
                raise ValueError(f"carry: two variables are named {variable.name!r}")
        self._in_keys = dict(self.by_header)
        # The names of the variables for which the app has not said whether they belong into keys.
        self._undecided = {one.name for one in self.by_header.values() if unique_ignores is None}
        for variable in _listed("unique_ignores", unique_ignores or ()):
            if variable not in self.by_header.values():
                raise ValueError(f"unique_ignores: {variable.name!r} must be in carry, too")
            self._in_keys.pop(HEADER_PREFIX + variable.name, None)

    def headers(self) -> dict[str, str]:
        """The headers of the variables that are set now. Raises TypeError or ValueError."""
        context = copy_context()
        return {
            header: _text(variable.name, context[variable])
            for header, variable in self.by_header.items()
            if variable in context
        }

    def restore(self, headers: Mapping[str, str]) -> None:
        """Sets the variables that a task has brought."""
        for header, variable in self.by_header.items():
            if header in headers:
                variable.set(_value(headers[header]))

    def in_keys(self, headers: Mapping[str, str]) -> dict[str, Any]:
        """By name, the values in these headers that tell one call from another. A variable that is
        set to its default counts as not set."""
        return {
            variable.name: _value(headers[header])
            for header, variable in self._in_keys.items()
            if header in headers and not _is_default(variable, _value(headers[header]))
        }

    def as_data(self) -> dict[str, list[Any]]:
        """The variables that are part of unique keys, each with its default if it has one."""
        return {variable.name: _default_of(variable) for variable in self._in_keys.values()}

    @staticmethod
    def of_data(data: Mapping[str, list[Any]]) -> Carry:
        """The reverse, as far as `in_keys` needs it."""
        return Carry(
            ContextVar(name, default=one[0]) if one else ContextVar(name)
            for name, one in data.items()
        )

    def warn_of_keys(self, task: str, names: Iterable[str]) -> None:
        """These variables have become part of a unique key. Warns once for each undecided one."""
        for name in sorted(self._undecided.intersection(names)):
            self._undecided.discard(name)
            _log.warning(
                f"The carried variable {name} is part of the unique key of {task}, so submits"
                " with different values make separate tasks. To leave it out, write"
                f" App(unique_ignores=[{name}]); to keep it, write App(unique_ignores=[])."
            )


def _listed(option: str, variables: _Variables) -> list[ContextVar[Any]]:
    found: list[Any] = [variables] if isinstance(variables, ContextVar | str) else list(variables)
    for variable in found:
        if not isinstance(variable, ContextVar):
            raise TypeError(f"{option}: must be ContextVar objects, not {variable!r}")
    return found


def _value(text: str) -> Any:
    try:
        return json.loads(text)
    except ValueError:  # the header is plain text, not JSON
        return text


def _default_of(variable: ContextVar[Any]) -> list[Any]:
    try:
        return [json_data(Context().run(variable.get), variable.name)]
    except (LookupError, TypeError):
        return []


def _is_default(variable: ContextVar[Any], value: Any) -> bool:
    return json.dumps(_default_of(variable), sort_keys=True) == json.dumps([value], sort_keys=True)


def _text(name: str, value: Any) -> str:
    packed = JSON.encode(json_data(value, f"carry: {name}"))
    if len(packed) > HEADER_SIZE_MAX:
        raise ValueError(f"carry: {name} has {len(packed)} bytes; at most {HEADER_SIZE_MAX}")
    return packed.decode()
