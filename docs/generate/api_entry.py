"""Renders the entry of one public name from its signature and docstring.

It inspects the imported classes. Many methods of the blocking clients, and the signatures with the
options of a task, are made at import time, so a tool that reads the source does not see them.
"""

import dataclasses
import inspect
import re
from annotationlib import Format, type_repr
from collections.abc import Callable, Iterator
from enum import Enum
from operator import attrgetter
from typing import Any

import taskq
from docs.generate.api_contents import INTERNAL, LEADING_MEMBERS, PACKAGE, link_to, member_heading
from docs.generate.markdown import table
from taskq import outbox
from taskq.client.submitting.keywords import LIST_HEADING
from taskq.errors import MEANINGS, ErrorCode
from taskq.fields import meaning_of

# A longer signature is split into one line per parameter.
SIGNATURE_WIDTH = 88


def entry(name: str) -> str:
    """Returns the section about a name. Raises ValueError if a docstring is missing."""
    thing = attrgetter(name)(taskq)
    parts = [f"## {name}\n"]
    if not isinstance(thing, type):
        parts.append(_code(_signature(name, thing)))
        parts.append(_prose(thing, name))
    elif issubclass(thing, Enum):
        parts.append(_prose(thing, name))
        parts.append(_members(thing))
    elif name.startswith("Async"):
        parts.extend(_twin(name, name.removeprefix("Async")))
    else:
        parts.extend(_class(name, thing))
    return "\n".join(part for part in parts if part)


def _class(name: str, thing: type) -> Iterator[str]:
    if base := _linked_base(thing):
        yield f"A subclass of {link_to(base.__name__)}.\n"
    if _is_made_by_callers(thing):
        yield _code(_signature(name, thing))
    yield _prose(thing, name)
    if hasattr(thing, "_fields"):
        yield _fields(thing)
    elif dataclasses.is_dataclass(thing) and not _is_made_by_callers(thing):
        yield _attributes(thing)
    for key, member in _public(name, thing).items():
        yield _member(f"{name}.{key}", key, member)


def _twin(name: str, twin: str) -> Iterator[str]:
    """Describes how an asyncio class differs from `twin`, its blocking counterpart.

    Raises ValueError if their methods take different arguments.
    """
    async_class = getattr(taskq, name)
    yield _prose(async_class, name)
    yield (
        f"It has the methods of {link_to(twin)}, with the same arguments. Those that\n"
        "use the connection are coroutines.\n"
    )
    rows = []
    counterparts = _public(twin, getattr(taskq, twin))
    for key, member in _public(name, async_class).items():
        own = _returned(member)
        other = _returned(counterparts.get(key))
        if _arguments(member) != _arguments(counterparts.get(key)):
            raise ValueError(f"{name}.{key} has other arguments than {twin}.{key}")
        if own != other:
            rows.append((f"`{key}`", _in_cell(other), _in_cell(own)))
    if rows:
        yield table(("method", f"`{twin}` returns", f"`{name}` returns"), rows)


def _public(name: str, thing: type) -> dict[str, Any]:
    """Returns the documented methods and properties of a class, in the order of the page.

    Inherited ones are included, except for those of the base that its entry links to.
    """
    base = _linked_base(thing) or object
    owners = [owner for owner in reversed(thing.__mro__) if owner not in base.__mro__]
    members = {
        key: getattr(thing, key, None)
        for owner in owners
        if owner.__module__.startswith("taskq")
        for key in vars(owner)
        if not key.startswith("_") and f"{name}.{key}" not in INTERNAL
    }
    leading = {key: members[key] for key in LEADING_MEMBERS.get(name, "").split()}
    return {
        key: member
        for key, member in (leading | members).items()
        if inspect.isfunction(member) or isinstance(member, property)
    }


def _linked_base(thing: type) -> type | None:
    """The nearest base class that has an entry with its members."""
    entries = [getattr(taskq, name) for name in PACKAGE.__all__ if not name.startswith("Async")]
    return next((base for base in thing.__mro__[1:] if base in entries), None)


def _arguments(member: Any) -> list[str]:
    if not callable(member):
        return []
    signature = inspect.signature(member, annotation_format=Format.STRING)
    return [_parameter(parameter) for parameter in signature.parameters.values()]


def _returned(member: Any) -> str:
    function = member.fget if isinstance(member, property) else member
    return (
        _typed(inspect.signature(function, annotation_format=Format.STRING).return_annotation)
        if function
        else ""
    )


def _is_made_by_callers(thing: type) -> bool:
    """Whether a program calls the class; all others come out of the library."""
    clients = taskq.App, taskq.Client, taskq.AsyncClient
    values = taskq.TaskSpec, taskq.Signal, taskq.Value, taskq.Encrypted, taskq.Retry, taskq.Pause
    return thing in (*clients, *values, taskq.Worker, outbox.Relay)


def _member(title: str, key: str, member: Any) -> str:
    """A method or property."""
    heading = member_heading(title)
    if isinstance(member, property):
        return f"### {heading}\n\n`{_returned(member)}`. {_prose(member, title)}"
    return f"### {heading}\n\n{_code(_signature(key, member))}\n{_prose(member, title)}"


def _prose(thing: Any, title: str) -> str:
    text = inspect.cleandoc(vars(thing).get("__doc__") or "") if isinstance(thing, type) else ""
    text = text or inspect.getdoc(thing) or ""
    if not text or text.startswith(f"{title}("):  # what a dataclass makes of itself
        raise ValueError(f"{title} has no docstring")
    return text.partition(LIST_HEADING)[0] + "\n"


def _code(text: str) -> str:
    return f"```python\n{text}\n```\n"


def _signature(name: str, function: Callable[..., Any]) -> str:
    signature = inspect.signature(function, annotation_format=Format.STRING)
    parameters = [
        parameter
        for parameter in signature.parameters.values()
        if parameter.name not in ("self", "link")
    ]
    shown = [_parameter(parameter) for parameter in parameters]
    kinds = [parameter.kind for parameter in parameters]
    if inspect.Parameter.KEYWORD_ONLY in kinds and inspect.Parameter.VAR_POSITIONAL not in kinds:
        shown.insert(kinds.index(inspect.Parameter.KEYWORD_ONLY), "*")
    end = "" if isinstance(function, type) else f" -> {_typed(signature.return_annotation)}"
    if inspect.iscoroutinefunction(function):
        name = f"async {name}"
    line = f"{name}({', '.join(shown)}){end}"
    if len(line.removeprefix("async ")) <= SIGNATURE_WIDTH:
        return line
    return f"{name}(\n" + "".join(f"    {each},\n" for each in shown) + f"){end}"


def _parameter(parameter: inspect.Parameter) -> str:
    text = re.sub(r"[:=].*", "", str(parameter)).rstrip()  # with its stars
    if parameter.annotation is not inspect.Parameter.empty:
        text += f": {_typed(parameter.annotation)}"
    if parameter.default is not inspect.Parameter.empty:
        text += f" = {_default(parameter.default)}"
    return text


def _default(value: object) -> str:
    return "..." if isinstance(value, Enum) else repr(value)


def _typed(annotation: object) -> str:
    """A type as the source writes it."""
    if isinstance(annotation, str):
        return re.sub(r"\b(taskq|builtins)\.", "", annotation)
    text = re.sub(r"ForwardRef\('(.*?)'.*?\)", r"\1", type_repr(annotation))
    return re.sub(r"\b(\w+\.)+|[~+]", "", text)  # without modules, and the marks of type variables


def _in_cell(annotation: object) -> str:
    """A type in a table, where a bar would begin a new column."""
    return f"`{_typed(annotation)}`".replace(" | ", " or ")


def _fields(shape: Any) -> str:
    rows = [(f"`{name}`", meaning_of(shape, name)) for name in shape._fields]
    return table(("field", "meaning"), rows)


def _attributes(shape: Any) -> str:
    rows = [(f"`{field.name}`", _in_cell(field.type)) for field in dataclasses.fields(shape)]
    return table(("attribute", "type"), rows)


def _members(kind: type[Enum]) -> str:
    if kind is ErrorCode:
        rows = [(f"`{code}`", meaning) for code, meaning in MEANINGS.items()]
        return table(("code", "meaning"), rows)
    return ", ".join(f"`{member.name}`" for member in kind) + ".\n"
