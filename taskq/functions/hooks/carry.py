"""Propagates context variables from the code that submits a task to the worker that runs it.

An app lists the variables in `App(carry=...)`. Each value is sent as JSON in a task header.

By default, the values are also part of a task's unique key, which detects duplicate submits. For
example, the same call for two different tenants then creates two tasks.
"""

import json
import logging
from collections.abc import Iterable, Mapping
from contextvars import Context, ContextVar, copy_context
from typing import Any

from taskq.limits import HEADER_SIZE_MAX
from taskq.typed.codec import JSON, json_data
from taskq.typed.shape import Mismatch
from taskq.typed.unannotated import Unannotated, arrival_of

_log = logging.getLogger("taskq.client")

HEADER_PREFIX = "taskq-carry-"

_UNANNOTATED = Unannotated(JSON.key_types)
_Variables = Iterable[Any] | ContextVar[Any]


class Carry:
    """The context variables that an app propagates.

    - `variables`: the variables to propagate.
    - `unique_ignores`: those of the variables that do not affect unique keys.

    Raises TypeError or ValueError if an argument is invalid.
    """

    def __init__(
        self, variables: _Variables = (), unique_ignores: _Variables | None = None
    ) -> None:
        self.by_header: dict[str, ContextVar[Any]] = {}
        for variable in _listed("carry", variables):
            registered = self.by_header.setdefault(HEADER_PREFIX + variable.name, variable)
            if registered is not variable:
                raise ValueError(f"carry: two variables are named {variable.name!r}")
        # The variables that are part of unique keys, by header name.
        self._in_keys = dict(self.by_header)
        # The names of the variables that cause a warning when they first affect a unique key. An
        # app avoids the warnings by setting `unique_ignores` explicitly.
        self._undecided: set[str] = set()
        if unique_ignores is None:
            self._undecided = {variable.name for variable in self.by_header.values()}
        for variable in _listed("unique_ignores", unique_ignores or ()):
            if variable not in self.by_header.values():
                raise ValueError(f"unique_ignores: {variable.name!r} must be in carry, too")
            self._in_keys.pop(HEADER_PREFIX + variable.name, None)

    def headers(self) -> dict[str, str]:
        """Returns a header for each variable that is currently set.

        Raises TypeError if a value cannot be encoded as JSON, and ValueError if it is too large.
        """
        context = copy_context()
        return {
            header: _encode(variable.name, context[variable])
            for header, variable in self.by_header.items()
            if variable in context
        }

    def restore(self, headers: Mapping[str, str]) -> None:
        """Sets the variables from a task's headers."""
        for header, variable in self.by_header.items():
            if header in headers:
                variable.set(_restored(headers[header]))

    def in_keys(self, headers: Mapping[str, str]) -> dict[str, Any]:
        """Returns the values in the headers that are part of the unique key, by variable name.

        A variable that is set to its default is treated as unset.
        """
        return {
            variable.name: _decode(headers[header])
            for header, variable in self._in_keys.items()
            if header in headers and not _is_default(variable, _decode(headers[header]))
        }

    def as_data(self) -> dict[str, list[Any]]:
        """Serializes the variables that are part of unique keys.

        Each name maps to `[default]`, or to `[]` if the variable has no default.
        """
        return {variable.name: _default_of(variable) for variable in self._in_keys.values()}

    @staticmethod
    def of_data(data: Mapping[str, list[Any]]) -> Carry:
        """Rebuilds an instance from `as_data`. The result is only suitable for `in_keys`."""
        return Carry(
            ContextVar(name, default=default[0]) if default else ContextVar(name)
            for name, default in data.items()
        )

    def warn_of_keys(self, task: str, names: Iterable[str]) -> None:
        """Warns, once per variable, that the named variables affect the unique key of `task`."""
        for name in sorted(self._undecided.intersection(names)):
            self._undecided.discard(name)
            _log.warning(
                f"The carried variable {name} is part of the unique key of {task}, so submits"
                " with different values make separate tasks. To leave it out, write"
                f" App(unique_ignores=[{name}]); to keep it, write App(unique_ignores=[])."
            )


def _listed(option: str, variables: _Variables) -> list[ContextVar[Any]]:
    """Returns one or more variables as a list. `option` names the argument in error messages."""
    # Treat a string as one item, so that the error below shows the whole string.
    listed: list[Any] = [variables] if isinstance(variables, ContextVar | str) else list(variables)
    for variable in listed:
        if not isinstance(variable, ContextVar):
            raise TypeError(f"{option}: must be ContextVar objects, not {variable!r}")
    return listed


def _decode(text: str) -> object:
    try:
        return json.loads(text)
    except ValueError:  # the header is plain text, not JSON
        return text


def _restored(text: str) -> object:
    """Returns the value as it was sent. A date is not text here, unlike in a unique key."""
    try:
        return arrival_of(JSON.decode_noted(text.encode()))
    except ValueError, Mismatch:  # the header is plain text, not JSON
        return _decode(text)


def _default_of(variable: ContextVar[Any]) -> list[Any]:
    """Returns `[default]` as JSON data, or `[]` if the variable has no serializable default."""
    try:
        # In an empty context, `get` returns the default.
        return [json_data(Context().run(variable.get), variable.name)]
    except LookupError, TypeError:
        return []


def _is_default(variable: ContextVar[Any], value: object) -> bool:
    # Compare JSON texts, because `==` would treat 1, 1.0 and True as the same value.
    return json.dumps(_default_of(variable), sort_keys=True) == json.dumps([value], sort_keys=True)


def _encode(name: str, value: object) -> str:
    try:
        data = _UNANNOTATED.write(value)
    except Mismatch as mismatch:
        problem, _, _remedy = mismatch.problem.partition(";")  # A variable has no annotation.
        text = f"carry: {name} {problem}; set the variable to plain data, such as a name"
        raise TypeError(text) from None
    if flaw := JSON.flaw(data, f"carry: {name}"):
        raise TypeError(flaw)
    packed = JSON.encode_result(data)
    if len(packed) > HEADER_SIZE_MAX:
        raise ValueError(f"carry: {name} has {len(packed)} bytes; at most {HEADER_SIZE_MAX}")
    return packed.decode()
