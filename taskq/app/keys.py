"""The unique key and the lane of a submit, made of its arguments.

Equal calls have equal keys in every process: it does not matter whether an argument is given by
position, by name or by its default. Such a key begins with the task's name, as all tasks of a queue
share their keys.
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any
from uuid import UUID

from taskq.app.arguments import Arguments
from taskq.exact import exact
from taskq.limits import UNIQUE_SIZE_MAX
from taskq.typed.shape import kind_of
from taskq.worker.functions.codec import json_data

# A key; True for all arguments; names of arguments; or a function of the arguments.
Unique = str | bool | Sequence[str] | Callable[..., Any]
# A lane, or a function of the arguments.
Lane = str | int | UUID | Callable[..., Any]


@dataclass(frozen=True, slots=True)
class Named:
    """The lane is the value of this argument."""

    argument: str


def check_keys(unique: object, lane: object, arguments: Arguments) -> None:
    """Raises TypeError or ValueError, naming the option."""
    if isinstance(unique, list | tuple | set | frozenset):
        for name in unique:
            arguments.check_name("unique", name)
    elif not (isinstance(unique, str | bool | None) or callable(unique)):
        raise TypeError(f"unique: True, text, names of arguments or a function, not {unique!r}")
    if isinstance(lane, Named):
        arguments.check_name("lane", lane.argument)
    elif not callable(lane):
        _lane_text(lane)


@dataclass(frozen=True, slots=True)
class Keys:
    """The keys of one call of the task `name`. The methods raise TypeError."""

    name: str
    arguments: Arguments
    args: Sequence[Any]
    kwargs: Mapping[str, Any]

    def unique(self, unique: Unique, *, hidden: bool) -> str | None:
        """The unique key. People can read it, unless it is long or the arguments are `hidden`."""
        if isinstance(unique, str):
            return unique
        if callable(unique):
            value = json_data(self._call(unique), "unique: its value")
            if value is None:
                return None
            text = _text(value)
        elif unique is False:
            return None
        else:
            data = self.arguments.by_name(self.args, self.kwargs)
            names = sorted(data if unique is True else map(exact, unique))
            text = ", ".join(f"{name}={_text(data.get(name))}" for name in names)
        if hidden or len(f"{self.name}({text})".encode()) > UNIQUE_SIZE_MAX:
            text = hashlib.sha256(text.encode()).hexdigest()
        return f"{self.name}({text})"

    def lane(self, lane: Lane | Named) -> str | None:
        """The lane."""
        if isinstance(lane, Named):
            return _lane_text(self.arguments.by_name(self.args, self.kwargs).get(lane.argument))
        return _lane_text(self._call(lane) if callable(lane) else lane)

    def _call(self, function: Callable[..., Any]) -> Any:
        return self.arguments.call(function, self.args, self.kwargs)


def _lane_text(value: Any) -> str | None:
    data = json_data(value, "lane: its value")
    if not isinstance(data, str | int | None) or isinstance(data, bool):
        raise TypeError(f"lane: text, a whole number or a UUID, not {kind_of(value)}")
    return None if data is None else str(data)


def _text(data: Any) -> str:
    if isinstance(data, dict):
        pairs = sorted(f"{_text(key)}:{_text(value)}" for key, value in data.items())
        return f"{{{','.join(pairs)}}}"
    if isinstance(data, list | tuple):
        return f"[{','.join(map(_text, data))}]"
    return repr(data) if isinstance(data, bytes) else json.dumps(data, ensure_ascii=False)
