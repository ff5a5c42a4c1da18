"""Context variables that travel from a submit to its run, each as JSON in a header."""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from contextvars import ContextVar, copy_context
from typing import Any

from taskq.limits import HEADER_SIZE_MAX
from taskq.worker.functions.codec import JSON, json_data

HEADER_PREFIX = "taskq-carry-"


class Carry:
    """The variables of `App(carry=...)`. Raises TypeError or ValueError, naming that argument."""

    def __init__(self, variables: Iterable[Any] | ContextVar[Any] = ()) -> None:
        self.by_header: dict[str, ContextVar[Any]] = {}
        for variable in [variables] if isinstance(variables, ContextVar | str) else variables:
            if not isinstance(variable, ContextVar):
                raise TypeError(f"carry: ContextVar objects, not {variable!r}")
            if self.by_header.setdefault(HEADER_PREFIX + variable.name, variable) is not variable:
                raise ValueError(f"carry: two variables are named {variable.name!r}")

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
                try:
                    variable.set(json.loads(headers[header]))
                except ValueError:  # somebody wrote the header by hand
                    variable.set(headers[header])


def _text(name: str, value: Any) -> str:
    packed = JSON.encode(json_data(value, f"carry: {name}"))
    if len(packed) > HEADER_SIZE_MAX:
        raise ValueError(f"carry: {name} has {len(packed)} bytes; at most {HEADER_SIZE_MAX}")
    return packed.decode()
