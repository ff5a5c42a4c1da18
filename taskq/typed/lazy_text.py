"""Converts Django's lazy text, such as the result of `gettext_lazy` or `reverse_lazy`, to strings.

Lazy text behaves like a string, but is not an instance of `str`. It is evaluated when it is
serialized, so a translation uses the sender's language. This module never imports Django.
"""

import sys
from collections.abc import Mapping
from typing import Any

from taskq.primitives.exact import exact

_DJANGO_MODULE = "django.utils.functional"


def is_lazy_text(value: object) -> bool:
    """Returns whether a value is one of Django's lazy objects, and stands for a string."""
    promise_class = getattr(sys.modules.get(_DJANGO_MODULE), "Promise", ())
    # A lazy object has the methods of the class that it stands for. Only `str` has `casefold`.
    return isinstance(value, promise_class) and hasattr(value, "casefold")


def may_be_lazy() -> bool:
    """Returns whether this process can have lazy text, which requires Django to be loaded."""
    return _DJANGO_MODULE in sys.modules


def evaluated(value: Any) -> Any:
    """Returns lazy text as a string, and any other value unchanged."""
    return exact(str(value)) if is_lazy_text(value) else value


def items_evaluated(value: Any) -> Any:
    """Applies `evaluated` to a value, or to the direct items of a collection.

    A value without lazy text is returned as the same object.
    """
    if isinstance(value, Mapping):
        if any(map(is_lazy_text, (*value, *value.values()))):
            return {evaluated(name): evaluated(item) for name, item in value.items()}
    elif isinstance(value, list | tuple | set | frozenset) and any(map(is_lazy_text, value)):
        items = map(evaluated, value)
        return set(items) if isinstance(value, set | frozenset) else list(items)
    return evaluated(value)


def all_evaluated(value: Any) -> Any:
    """Applies `evaluated` to a value, and recursively to the contents of containers.

    Tuples become lists. Containers other than dicts, lists and tuples are left unchanged.
    """
    if isinstance(value, list | tuple):
        return [all_evaluated(item) for item in value]
    if isinstance(value, dict):
        return {evaluated(key): all_evaluated(item) for key, item in value.items()}
    return evaluated(value)


def json_default(value: object) -> Any:
    """Encodes lazy text for a JSON encoder. Raises TypeError for any other value."""
    if not is_lazy_text(value):
        raise TypeError(f"Encoding objects of type {type(value).__name__} is unsupported")
    return evaluated(value)
