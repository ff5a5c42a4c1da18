"""Deals with the lazy imports of Python 3.15 (PEP 810). On Python 3.14, all this has no effect.

A lazy import binds its name to a placeholder. Python performs the import when code uses the name,
or gets it as an attribute of the module. A direct look into the module's namespace, as by `vars`
or `__globals__`, finds the placeholder.

`-X lazy_imports=all` and `PYTHON_LAZY_IMPORTS=all` make the imports at the top of all modules lazy.
"""

import sys
import types
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

HAS_LAZY_IMPORTS = sys.version_info >= (3, 15)
# Type checkers know only the members that Python 3.14 has.
_sys: Any = sys


def resolved(value: Any) -> Any:
    """Returns `value`, or the object that it stands for if it is a placeholder.

    Raises whatever the import raises.
    """
    if type(value) is getattr(types, "LazyImportType", None):
        return value.resolve()
    return value


def lookup(namespace: Any, name: str) -> Any:
    """Returns the object with this name in a mapping of variables, and imports it if it is lazy.

    Returns None if there is none, or if its import fails. The code that uses it gets that error.
    """
    try:
        return resolved(namespace.get(name))
    except Exception:  # noqa: BLE001 - an import may raise anything
        return None


def member(owner: types.ModuleType | type, name: str) -> Any:
    """Like `lookup`, for a module or a class. It also finds the module of `lazy import a.b`."""
    members = vars(owner)
    if name in members:
        return lookup(members, name)
    is_module = type(owner) is types.ModuleType
    if HAS_LAZY_IMPORTS and is_module and f"{owner.__name__}.{name}" in _sys.lazy_modules:
        try:
            return getattr(owner, name)
        except Exception:  # noqa: BLE001 - an import may raise anything
            return None
    return None


def _is_all_lazy() -> bool:
    return HAS_LAZY_IMPORTS and _sys.get_lazy_imports() == "all"


@contextmanager
def eager_imports() -> Iterator[None]:
    """Suspends `lazy_imports=all`, for loading an app: importing a module registers its tasks.

    An import that is marked as lazy stays so.
    """
    if not _is_all_lazy():
        yield
        return
    _sys.set_lazy_imports("normal")
    try:
        yield
    finally:
        _sys.set_lazy_imports("all")


class _ExceptTaskq:
    """A filter for lazy imports. It leaves all modules but taskq's to the `previous` filter."""

    def __init__(self, previous: Any) -> None:
        self._previous = previous

    def __call__(self, importer: str | None, *imported: object) -> bool:
        if str(importer).partition(".")[0] == "taskq":
            return False
        return self._previous is None or bool(self._previous(importer, *imported))


def exempt_taskq() -> None:
    """Exempts the imports in taskq's own modules from `lazy_imports=all`.

    Their order and time matter: they choose the build, register the messages, and must be done
    before a worker forks or a test patches the clock.
    """
    if _is_all_lazy():
        previous = _sys.get_lazy_imports_filter()
        if not isinstance(previous, _ExceptTaskq):
            _sys.set_lazy_imports_filter(_ExceptTaskq(previous))
