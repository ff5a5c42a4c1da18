"""Converts the arrays that a client receives into reply objects.

A reply is a `NamedTuple`, whose class is called its *shape* (see `taskq/results.py`). On the wire,
it is an array of its fields. Replies are validated like requests, so every field has its declared
type.

A newer node may append additional fields. These are ignored, so that old clients keep working while
a cluster is upgraded.
"""

from collections.abc import Callable
from functools import cache
from typing import Any

from taskq.explain import explain
from taskq.fields import ListOf, Record, compile_check, compile_make, counts_of, kinds_of
from taskq.primitives.shaped import shaped


def revive(shape: type, body: Any) -> Any:
    """Returns an instance of `shape`, built from the array `body`.

    Nested records are converted too, which modifies `body` in place. Raises ValueError, which names
    the first invalid field.
    """
    value = _reviver(shape)(body)
    if value is None:
        # Perhaps a newer node has appended fields. Remove any unknown fields, and try again.
        value = _reviver(shape)(trimmed(shape, body))
    if value is None:
        raise ValueError(explain(shape, body))
    return value


def trimmed(shape: type, body: Any) -> Any:
    """Returns a copy of an array without unknown trailing fields, also in its nested records."""
    if type(body) is not list:
        return body
    kept = body[: len(kinds_of(shape))]
    for position, inner in _records(shape):
        if position < len(kept) and type(kept[position]) is list:
            kept[position] = [trimmed(inner, record) for record in kept[position]]
    return kept


@cache
def _reviver(shape: type) -> Callable[[Any], Any]:
    """Returns a function that converts an array to an instance, or to None if it is invalid."""
    if _nested(shape):
        check = compile_check(shape)
        build = _builder(shape)
        return lambda body: build(body) if check(body) else None
    make_if_valid = compile_make(shape)
    count_min, count_max = counts_of(shape)

    def revive_flat(body: Any) -> Any:
        if type(body) is list and count_min <= len(body) <= count_max:
            return make_if_valid(*body)
        return None

    return revive_flat


@cache
def _builder(shape: type) -> Callable[[list[Any]], Any]:
    """Returns a function that converts an already validated array to an instance."""
    nested = _nested(shape)
    field_count = len(kinds_of(shape))

    def build(body: list[Any]) -> Any:
        for position, build_record in nested:
            if position < len(body):
                body[position] = list(map(build_record, body[position]))
        return shaped(shape, field_count, body)

    if nested:
        return build
    return lambda body: shaped(shape, field_count, body)


def _nested(shape: type) -> list[tuple[int, Callable[[list[Any]], Any]]]:
    """Returns the position and a record builder for each field that is a list of records."""
    return [(position, _builder(inner)) for position, inner in _records(shape)]


@cache
def _records(shape: type) -> list[tuple[int, type]]:
    """Returns the position and the record shape for each field that is a list of records."""
    return [
        (position, kind.inner.shape)
        for position, kind in enumerate(kinds_of(shape).values())
        if isinstance(kind, ListOf) and isinstance(kind.inner, Record)
    ]
