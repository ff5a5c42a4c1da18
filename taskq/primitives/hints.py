"""Hints for the compiler. They change nothing in pure Python, and need no package there."""

from __future__ import annotations

from collections.abc import Callable
from typing import TypeVar

_Class = TypeVar("_Class", bound=type)


def mypyc_attr(*, acyclic: bool) -> Callable[[_Class], _Class]:
    """The compiler takes this for the decorator of `mypy_extensions`. `acyclic`: no instance is
    ever part of a reference cycle, so the garbage collector need not know of it."""
    return lambda decorated: decorated
