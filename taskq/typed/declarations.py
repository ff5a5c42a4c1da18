"""Reads signatures and annotations without evaluating names that are not defined yet.

Since Python 3.14 an annotation is evaluated when it is asked for, and that raises NameError for a
class that is defined further down, or imported under `TYPE_CHECKING`.
"""

from __future__ import annotations

import inspect
import sys
from collections.abc import Callable
from typing import Any


def declared_signature(function: Callable[..., Any], *, follow: bool = True) -> inspect.Signature:
    """`inspect.signature`; `follow` is its `follow_wrapped`."""
    return inspect.signature(function, follow_wrapped=follow, **_lenient("annotation_format"))


def declared_annotations(kind: type) -> dict[str, Any]:
    """The annotations in the body of a class."""
    return inspect.get_annotations(kind, **_lenient("format"))


def _lenient(option: str) -> dict[str, Any]:
    """The argument with which `inspect` leaves undefined names as forward references."""
    options: dict[str, Any] = {}
    if sys.version_info >= (3, 14):
        from annotationlib import Format

        options[option] = Format.FORWARDREF
    return options
