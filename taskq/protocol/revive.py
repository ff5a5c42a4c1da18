"""Makes replies (`results.py`) from received arrays. Pure; called by the client's codec.

Replies are checked like requests, so that every field has the type that `results.py` says. A node
of a later version may send more fields at the end. They are ignored, so that old clients work with
new nodes while a cluster is upgraded.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache
from typing import Any

from taskq.explain import explain
from taskq.fields import ListOf, Record, compile_check, compile_make, counts_of, kinds_of
from taskq.primitives.shaped import shaped


def revive(shape: type, body: Any) -> Any:
    """An instance of `shape` from its array. Nested records become instances, too.

    Raises ValueError naming the first wrong field. Changes `body` if it holds records.
    """
    value = _reviver(shape)(body)
    if value is None:
        value = _reviver(shape)(trimmed(shape, body))
    if value is None:
        raise ValueError(explain(shape, body))
    return value


def trimmed(shape: type, body: Any) -> Any:
    """A copy of the array without fields that a later version added to `shape` or its records."""
    if type(body) is not list:
        return body
    kept = body[: len(kinds_of(shape))]
    for position, inner in _records(shape):
        if position < len(kept) and type(kept[position]) is list:
            kept[position] = [trimmed(inner, record) for record in kept[position]]
    return kept


@cache
def _reviver(shape: type) -> Callable[[Any], Any]:
    """A function that makes an instance from a received array, or returns None if it is invalid."""
    if _nested(shape):
        check, build = compile_check(shape), _builder(shape)
        return lambda body: build(body) if check(body) else None
    make = compile_make(shape)
    least, most = counts_of(shape)

    def revive_flat(body: Any) -> Any:
        return make(*body) if type(body) is list and least <= len(body) <= most else None

    return revive_flat


@cache
def _builder(shape: type) -> Callable[[list[Any]], Any]:
    """A function that makes an instance from a checked array."""
    nested, count = _nested(shape), len(kinds_of(shape))

    def build(body: list[Any]) -> Any:
        for position, build_record in nested:
            if position < len(body):
                body[position] = list(map(build_record, body[position]))
        return shaped(shape, count, body)

    if nested:
        return build
    return lambda body: shaped(shape, count, body)


def _nested(shape: type) -> list[tuple[int, Callable[[list[Any]], Any]]]:
    """Positions of the fields that are lists of records, with a builder for each."""
    return [(position, _builder(inner)) for position, inner in _records(shape)]


@cache
def _records(shape: type) -> list[tuple[int, type]]:
    """Positions of the fields that are lists of records, with the shape of each."""
    return [
        (position, kind.inner.shape)
        for position, kind in enumerate(kinds_of(shape).values())
        if isinstance(kind, ListOf) and isinstance(kind.inner, Record)
    ]
