"""Builds the error text for an invalid message, naming the field and its allowed values.

This code is slow, so it runs only after a fast check from `fields.py` has failed. As in that
module, a *shape* is the `NamedTuple` class of a message, and a `Kind` describes a field's valid
values.
"""

import re
from typing import Any

from taskq.fields import Kind, ListOf, MapOf, Maybe, Record, compile_kind, counts_of, kinds_of

# The maximum number of characters with which an error text quotes a value.
SHOWN_SIZE_MAX = 60
# No valid message has arrays that are nested more deeply than this.
_DEPTH_MAX = 10


def explain(shape: type, values: Any, path: str = "") -> str:
    """Returns a description of the first invalid field, or "" if all fields are valid.

    `values` should be a list of the fields of `shape`. For a nested record, `path` is its location
    in the message, such as "tasks[3]".
    """
    if type(values) is not list:
        return f"{path or shape.__name__}: must be an array, got {shown(values)}"
    count_min, count_max = counts_of(shape)
    if not count_min <= len(values) <= count_max:
        # Keep this wording. An older node reports this error for a request with newer fields, and
        # clients detect that case with `is_field_count_error`.
        location = path or shape.__name__
        return f"{location}: expected {count_min}..{count_max} fields, got {len(values)}"
    for (name, kind), value in zip(kinds_of(shape).items(), values, strict=False):
        field_path = f"{path}.{name}" if path else name
        problem = _explain_kind(kind, value, field_path)
        if problem:
            return problem
    return ""


def explain_message(message: tuple[Any, ...]) -> str:
    """Like `explain`, for an instance of a shape, whose records may be instances as well."""
    return explain(type(message), _as_lists(message, _DEPTH_MAX))


def _as_lists(value: Any, depth: int) -> Any:
    """Returns a value with lists in place of tuples, as a node would decode it."""
    if depth and isinstance(value, (tuple, list)):
        return [_as_lists(item, depth - 1) for item in value]
    return value


def is_field_count_error(message: str, request_name: str) -> bool:
    """Returns whether a node rejected a request because of its number of fields.

    The request's name appears twice, because the codec adds it before the text from `explain`.
    """
    return bool(re.match(f"{request_name}: {request_name}: expected [0-9.]+ fields", message))


def _explain_kind(kind: Kind, value: Any, path: str) -> str:
    """Returns why a value is invalid, or "". For a container, it names the invalid element."""
    if compile_kind(kind)(value):
        return ""
    if isinstance(kind, Maybe) and isinstance(kind.inner, (Record, ListOf)):
        # The value is not None, or it would have passed above. Explain it as a record or list.
        kind = kind.inner
    if isinstance(kind, Record):
        return explain(kind.shape, value, path)
    problem = ""
    if isinstance(kind, ListOf) and type(value) is list and len(value) <= kind.count_max:
        problem = _explain_items(kind.inner, value, path)
    elif isinstance(kind, MapOf) and type(value) is dict and len(value) <= kind.count_max:
        problem = _explain_pairs(kind, value, path)
    return problem or f"{path}: must be {kind.allowed()}, got {shown(value)}"


def _explain_items(inner: Kind, values: list[Any], path: str) -> str:
    """Returns a description of the first invalid item of a list, or "" if there is none."""
    is_valid = compile_kind(inner)
    for position, value in enumerate(values):
        if not is_valid(value):
            return _explain_kind(inner, value, f"{path}[{position}]")
    return ""


def _explain_pairs(kind: MapOf, pairs: dict[Any, Any], path: str) -> str:
    """Returns a description of the first invalid key or value of a map, or "" if there is none."""
    for key, value in pairs.items():
        problem = _explain_kind(kind.key, key, f"{path}: a key")
        if not problem:
            problem = _explain_kind(kind.value, value, f"{path}[{shown(key)}]")
        if problem:
            return problem
    return ""


def shown(value: object) -> str:
    """Returns a short representation of a value. It is fast even if the value is very large."""
    if isinstance(value, (bytes, list, dict)):
        return f"{type(value).__name__} of {len(value)}"
    if isinstance(value, int) and abs(value) >= 10**SHOWN_SIZE_MAX:
        return f"int of {value.bit_length()} bits"  # repr() refuses very long integers.
    if isinstance(value, str):
        # Truncate before calling repr(), because the string may be megabytes long.
        value = value[:SHOWN_SIZE_MAX]
    text = repr(value)
    if len(text) <= SHOWN_SIZE_MAX:
        return text
    return f"{text[: SHOWN_SIZE_MAX - 3]}..."
