"""Provides hints for the mypyc compiler, without a run-time dependency on `mypy_extensions`."""

from collections.abc import Callable


def mypyc_attr[Class: type](*, acyclic: bool) -> Callable[[Class], Class]:
    """Returns a class decorator that has no effect in pure Python.

    The compiler treats it as `mypy_extensions.mypyc_attr`. `acyclic` promises that instances are
    never part of a reference cycle, so the garbage collector need not track them.
    """
    return lambda decorated: decorated
