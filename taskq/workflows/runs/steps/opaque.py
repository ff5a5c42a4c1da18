"""Finds the calls of a step that differ only in *opaque* objects, such as the rows of an ORM.

A digest leaves such objects out, because their attributes change between runs. It therefore cannot
show that a loop over them has changed its order. Within one run, however, the attributes do show
whether two calls are about different things. Nothing of this is stored.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from functools import partial
from itertools import islice
from types import ModuleType
from typing import Any

from taskq.functions.interruption import SoftTimeout
from taskq.workflows.runs.steps.digests import bound_values, describe_call, members_of

# How many levels of containers are searched for opaque objects.
_DEPTH_MAX = 3
# How many attributes of an object are compared.
_ATTRIBUTE_COUNT_MAX = 100
# These objects do not say what a call is about. Code may open a session or a client for each call,
# and whatever it opens is a context manager.
_IGNORED = AbstractContextManager, AbstractAsyncContextManager, BaseException, type, ModuleType


def opaque_arguments(
    function: object, args: Sequence[object], kwargs: Mapping[str, object], description: bytes
) -> list[object]:
    """Returns the opaque objects of a call. `description` is the result of `describe_call`."""
    values: list[object] = []
    if b"?" in description:  # Most calls have only plain data, which need not be searched again.
        values += [*args, *(kwargs[name] for name in sorted(kwargs))]
    while isinstance(function, partial):
        values += [*function.args, *function.keywords.values()]
        function = function.func
    return list(_opaque_among([*values, *bound_values(function)]))


class OpaqueCalls:
    """Compares the opaque objects of the calls in one run."""

    def __init__(self) -> None:
        # The objects by id, with their first descriptions, because steps may change them.
        # Keeping each object prevents the reuse of its id.
        self._described: dict[int, tuple[object, bytes]] = {}
        # The descriptions of the first call's objects, by step name, digest and classes.
        self._first_calls: dict[tuple[object, ...], list[bytes]] = {}

    def find_difference(self, name: str, digest: int, objects: Sequence[object]) -> type | None:
        """Records a call. Returns the class of an object that alone sets it apart, or None."""
        descriptions = [self._describe(value, has_parts=True) for value in objects]
        key = name, digest, *map(type, objects)
        first_call = self._first_calls.setdefault(key, descriptions)
        for value, description, first in zip(objects, descriptions, first_call, strict=True):
            if description != first:
                return type(value)
        return None

    def _describe(self, value: object, *, has_parts: bool) -> bytes:
        """Describes an object's attributes, and with `has_parts` those of the objects in them.

        After a commit, a row of SQLAlchemy has its primary key only in such a part.
        """
        if id(value) not in self._described:
            attributes = _attributes_of(value)
            parts = _opaque_among(attributes) if has_parts else ()
            descriptions = [self._describe(part, has_parts=False) for part in parts]
            descriptions.append(describe_call(None, attributes, {}))
            self._described[id(value)] = value, b";".join(descriptions)
        _, description = self._described[id(value)]
        return description


def _opaque_among(values: Iterable[object], depth: int = _DEPTH_MAX) -> Iterator[object]:
    """Yields the opaque objects among some values, and inside their containers and models."""
    for value in values:
        # `isinstance` would force a lazy object, such as Django's `SimpleLazyObject`, to load.
        kind = type(value)
        # taskq's own objects, such as the handle of a child, come from the stored steps.
        if str(kind.__module__).startswith("taskq."):
            continue
        members = members_of(value)
        if members is None:
            if not issubclass(kind, _IGNORED):
                yield value
        elif members and depth:
            yield from _opaque_among(members, depth - 1)


def _attributes_of(value: Any) -> list[object]:
    """Returns the values in an object's `__dict__` and slots, without calling its properties."""
    try:
        state: Any = object.__getstate__(value)
        if state is None:
            # The rows of sqlite3 and asyncpg have no attributes, but yield their columns.
            columns = value if hasattr(type(value), "keys") else ()
            return list(islice(columns, _ATTRIBUTE_COUNT_MAX))
        in_dict, in_slots = state if type(state) is tuple else (state, {})
        attributes = {**(in_dict or {}), **in_slots}
        return [attributes[name] for name in sorted(attributes)[:_ATTRIBUTE_COUNT_MAX]]
    except SoftTimeout:  # The task's time limit can strike anywhere, and must not be swallowed.
        raise
    except Exception:  # noqa: BLE001 - a lazy object may be readable only inside the step
        return []
