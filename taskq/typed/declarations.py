"""Reads signatures and annotations without evaluating names that are not defined yet.

Since Python 3.14 an annotation is evaluated when it is asked for, and that raises NameError for a
class that is defined further down, or imported under `TYPE_CHECKING`.
"""

from __future__ import annotations

import importlib
import inspect
import sys
from collections.abc import Callable
from typing import Any

_OPTIONS: dict[str, Any] = {}
_SIGNATURE_OPTIONS: dict[str, Any] = {}
if sys.version_info >= (3, 14):
    _FORMAT = importlib.import_module("annotationlib").Format.FORWARDREF
    _OPTIONS["format"] = _SIGNATURE_OPTIONS["annotation_format"] = _FORMAT


def declared_signature(function: Callable[..., Any], *, follow: bool = True) -> inspect.Signature:
    """`inspect.signature`; `follow` is its `follow_wrapped`."""
    return inspect.signature(function, follow_wrapped=follow, **_SIGNATURE_OPTIONS)


def declared_annotations(kind: type) -> dict[str, Any]:
    """The annotations in the body of a class."""
    return inspect.get_annotations(kind, **_OPTIONS)
