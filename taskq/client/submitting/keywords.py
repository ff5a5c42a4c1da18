"""Lets several functions share one declaration of their keyword arguments.

The arguments are declared as the fields of a class, which this module calls a table:

    @keywords
    class Options:
        retries: int = option("How often to retry.", default=3)

    class Client:
        @takes(Options)
        def submit(self, **options): ...

Type checkers and editors treat the table as a dataclass, and give the method the parameters of that
dataclass's constructor. At run time, the fields produce the signature and text that `help` shows.
"""

import inspect
from collections.abc import Callable
from dataclasses import MISSING, dataclass, field, fields
from typing import Any, Concatenate, NamedTuple, dataclass_transform

from taskq.primitives.signatures import signature_of

# The heading above the list of options that `documents` appends to a docstring.
LIST_HEADING = "\n\nOptions:\n\n"


def unconverted[Value](value: Value, _name: str) -> Value:
    """Returns the value unchanged. This is the default converter of an option."""
    return value


class Option(NamedTuple):
    """The description of one option in a table."""

    # The help text.
    meaning: str
    default: Any
    # The option's name in the request that is sent to the cluster, such as "ttl_ms" for `ttl`.
    wire: str = ""
    # Takes the user's value and the option's name, and returns the value for the protocol.
    convert: Callable[[Any, str], Any] = unconverted
    # If this option is an alias, the name of the main option.
    alias_of: str = ""
    # The command-line flag and its placeholder, such as "--tag TAG". By default they are derived
    # from the option's name and type.
    flag: str = ""
    # The type of the option's values.
    annotation: Any = None


def option[Value](meaning: str = "", *, default: Value, **details: Any) -> Value:
    """Declares a field of a table. The arguments are the fields of `Option`."""
    if "alias_of" in details:
        meaning = f"Another name for `{details['alias_of']}`."
    return field(default=default, metadata={"option": Option(meaning, default, **details)})


@dataclass_transform(kw_only_default=True, field_specifiers=(option, field))
def keywords[Value](table: type[Value]) -> type[Value]:
    """Turns a class into a table of keyword arguments. The class is never instantiated."""
    return dataclass(kw_only=True, init=False, repr=False, eq=False)(table)


def options_of(table: Any) -> dict[str, Option]:
    """Returns the options of a table by name, including inherited options.

    If a subclass declares an option again, the new help text is appended to the inherited text.
    """
    options: dict[str, Option] = {}
    classes = table.__mro__[:-1]  # Without `object`.
    for cls in reversed(classes):
        for member in fields(cls):
            name = member.name
            # `fields` includes inherited fields. Use only those that `cls` itself declares.
            if "option" in member.metadata and name in inspect.get_annotations(cls):
                declared = member.metadata["option"]
                inherited_text = options[name].meaning if name in options else ""
                meaning = f"{inherited_text} {declared.meaning}".strip()
                options[name] = declared._replace(meaning=meaning, annotation=member.type)
    return options


def documents[Method: Callable[..., Any]](
    table: Any, default: object = MISSING
) -> Callable[[Method], Method]:
    """Returns a decorator that documents a method's `**options` with the fields of a table.

    The fields appear in `inspect.signature` and `help`. If `default` is passed, it is shown as the
    default of every field.
    """

    def describe(method: Method) -> Method:
        signature = signature_of(method)
        explicit = [
            parameter
            for parameter in signature.parameters.values()
            if parameter.kind is not parameter.VAR_KEYWORD
        ]
        added = [
            inspect.Parameter(
                member.name,
                inspect.Parameter.KEYWORD_ONLY,
                default=member.default if default is MISSING else default,
                annotation=member.type,
            )
            for member in fields(table)
            if member.name not in signature.parameters
        ]
        signature = signature.replace(parameters=explicit + added)
        method.__signature__ = signature  # type: ignore[attr-defined]
        rows = [f"- `{name}`: {row.meaning}" for name, row in options_of(table).items()]
        text = inspect.cleandoc(method.__doc__ or table.__doc__)
        method.__doc__ = text + LIST_HEADING + "\n".join(rows)
        return method

    return describe


def takes[**P, Value](
    table: Callable[P, object], default: object = MISSING
) -> Callable[[Callable[..., Value]], Callable[Concatenate[Any, P], Value]]:
    """Works like `documents`, and also gives the method the table's signature for type checkers.

    Editors then show the table's docstring, so the method needs no docstring of its own.
    """
    return documents(table, default)


# Maps options of other task queues to advice on what to write in taskq.
_HABITS = {
    "acks_late": "leave it out: the task of a lost worker runs again, unless it has at_most_once",
    "autoretry_for": "write retry_on",
    "bind": "leave it out, and call taskq.current_task() in the function",
    "countdown": "write delay, among the options of a submit",
    "deadline": "write total_timeout, which counts from the time when the task is due",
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
    """Returns Python's usual error for an unknown keyword argument, with advice if there is any."""
    hint = f"; {_HABITS[name]}" if name in _HABITS else ""
    return TypeError(f"{function}() got an unexpected keyword argument {name!r}{hint}")
