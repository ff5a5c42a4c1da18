"""Declares keyword arguments once, as the fields of a class, for several functions.

Type checkers and editors read such a class as a dataclass, and `takes` gives a method the signature
of its constructor. At run time the same fields make the signature and the text that `help` shows.
"""

from __future__ import annotations

import inspect
from collections.abc import Callable
from dataclasses import MISSING, dataclass, field, fields
from typing import Any, Concatenate, NamedTuple, ParamSpec, TypeVar, dataclass_transform

P = ParamSpec("P")
Value = TypeVar("Value")
Method = TypeVar("Method", bound=Callable[..., Any])

# In a docstring, the line before the list that `documents` appends.
LIST_HEADING = "\n\nOptions:\n\n"


def unconverted(value: Any, _name: str) -> Any:
    """The conversion of a value that goes on the wire as it is."""
    return value


class Option(NamedTuple):
    """One row of a table of options. `option` makes it."""

    meaning: str
    default: Any
    # Its name on the wire: a field of `SubmitTask`, or a term.
    wire: str = ""
    # Takes a caller's value and the name of the option, and returns the value for the wire.
    convert: Callable[[Any, str], Any] = unconverted
    # The option for which it is another name.
    alias_of: str = ""
    # Its flag and placeholder on the command line, if they do not follow from its name and type.
    flag: str = ""
    # Its annotation, as written.
    annotation: str = ""


def option(meaning: str = "", *, default: Value, **more: Any) -> Value:
    """Declares a field of a `keywords` class. `more` are further fields of `Option`."""
    if "alias_of" in more:
        meaning = f"Another name for `{more['alias_of']}`."
    return field(default=default, metadata={"option": Option(meaning, default, **more)})


@dataclass_transform(kw_only_default=True, field_specifiers=(option, field))
def keywords(table: type[Value]) -> type[Value]:
    """Makes a class a list of keyword arguments. It has no instances of its own."""
    return dataclass(kw_only=True, init=False, repr=False, eq=False)(table)


def options_of(table: Any) -> dict[str, Option]:
    """The options of a `keywords` class by name. One that a subclass declares again keeps the
    meaning that it has in the base class, followed by its own."""
    found: dict[str, Option] = {}
    for base in reversed(table.__mro__[:-1]):
        for one in fields(base):
            if "option" in one.metadata and one.name in inspect.get_annotations(base):
                row = one.metadata["option"]._replace(annotation=one.type)
                before = found[one.name].meaning if one.name in found else ""
                found[one.name] = row._replace(meaning=f"{before} {row.meaning}".strip())
    return found


def documents(table: Any, default: object = MISSING) -> Callable[[Method], Method]:
    """Shows the fields of `table` in place of a method's `**options`, in `inspect.signature` and
    `help`. With `default`, all of them are shown with that default."""

    def describe(method: Method) -> Method:
        signature = inspect.signature(method)
        own = [one for one in signature.parameters.values() if one.kind is not one.VAR_KEYWORD]
        more = [
            inspect.Parameter(
                one.name,
                inspect.Parameter.KEYWORD_ONLY,
                default=one.default if default is MISSING else default,
                annotation=one.type,
            )
            for one in fields(table)
            if one.name not in signature.parameters
        ]
        method.__signature__ = signature.replace(parameters=own + more)  # type: ignore[attr-defined]
        rows = [f"- `{name}`: {one.meaning}" for name, one in options_of(table).items()]
        text = inspect.cleandoc(method.__doc__ or table.__doc__)
        method.__doc__ = text + LIST_HEADING + "\n".join(rows)
        return method

    return describe


def takes(
    table: Callable[P, Any], default: object = MISSING
) -> Callable[[Callable[..., Value]], Callable[Concatenate[Any, P], Value]]:
    """As `documents`, and type checkers see the fields of `table` as all its arguments.
    Editors show the docstring of `table`, so the method needs none."""
    return documents(table, default)


# An option of another task queue -> what takes its place.
_HABITS = {
    "acks_late": "leave it out: the task of a lost worker always runs again",
    "autoretry_for": "write retry_on",
    "bind": "leave it out, and call taskq.current_task() in the function",
    "countdown": "write delay, among the options of a submit",
    "dont_autoretry_for": "write give_up_on",
    "eta": "write run_at, among the options of a submit",
    "expires": "write ttl, which counts from the time when the task is due",
    "ignore_result": "write keep_result=False",
    "rate_limit": "make a limit with `taskq limits put NAME`, and name it in limits=[...]",
    "retries": "write max_retries",
    "retry_backoff": "write backoff",
    "retry_backoff_max": "write backoff_max",
    "soft_time_limit": "write soft_timeout, an option of an app's task",
    "time_limit": "write run_timeout",
}


def unexpected(function: str, name: str) -> TypeError:
    """The error for an unknown keyword, in the words of Python's own."""
    hint = f"; {_HABITS[name]}" if name in _HABITS else ""
    return TypeError(f"{function}() got an unexpected keyword argument {name!r}{hint}")
