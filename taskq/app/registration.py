"""Decides what happens if a task or a hook is defined under a name that is taken.

the second definition is                        outcome
the same as the first                           replaces it
new code, from a reload or a notebook's cell    replaces it
a function with another name of its own         ValueError
the same code on an unequal object, at import   ValueError: the first would run the second
anything else, such as other options            replaces it, with a warning

A reload is told from a clash by the code object of the module that runs: it is new for each run.
"""

from __future__ import annotations

import inspect
import logging
import sys
from collections.abc import Callable, Mapping
from contextlib import suppress
from enum import Enum
from functools import partial
from pathlib import PurePath
from types import CodeType, FrameType
from typing import Any

from taskq.typed.decorators import innermost
from taskq.typed.difference import is_equal

_log = logging.getLogger("taskq.client")


class Registration:
    """A function with its options, and the run of a module that is defining it now."""

    def __init__(self, function: Callable[..., Any], options: Mapping[str, Any]) -> None:
        self._function = function
        self._options = options
        self._code, self._place = _code_of(function), place_of(function)
        self._module, self._module_code, self._is_at_import = _running_module()

    def replace_task(self, known: Registration, name: str) -> bool:
        """Raises ValueError or warns, as the table says. Returns whether it has warned."""
        is_same = is_alike = _are_same(self._function, known._function)
        if inspect.ismethod(self._function) and not self._is_rerun_of(known):
            is_same = self._function == known._function  # equal objects may be configured later
            owner, other = self._function.__self__, getattr(known._function, "__self__", None)
            is_alike = is_alike or (not isinstance(owner, type) and is_equal(owner, other))
        elif not is_alike:  # a decorator may have run again
            is_alike = not _differ(self._function, known._function)
        is_clash = self._is_at_import and known._is_at_import and not self._is_rerun_of(known)
        is_again = self._is_edit_of(known) or (is_same and self._is_rerun_of(known))
        is_other = not is_again and self._place != known._place
        if is_other or (is_clash and self._code is known._code and not is_alike):
            hint = " (does a decorator lack functools.wraps?)" if "<locals>" in name else ""
            raise ValueError(
                f"name: a task named {name!r} already exists; pass another name= to one of"
                f" them{hint}"
            )
        ours, theirs = self._options, known._options
        changed = [key for key in ours if not _are_same(ours[key], theirs.get(key))]
        if self._is_edit_of(known) or (is_same and not changed):
            return False
        _log.warning(
            "The task %s is defined again, with another %s. Workers know only the last definition;"
            " to keep both, pass another name= to one of them.",
            name,
            " and ".join(changed) if is_same else "function",
        )
        return True

    def replaces_hook(self, known: Registration) -> bool:
        """Whether it is that hook defined again. Warns if it only has the same name."""
        if self._is_edit_of(known):
            return True
        if not inspect.isfunction(self._function) or self._place != known._place:
            # Two cells of a notebook may well add the same method of two objects.
            is_reload = self._module != "__main__" and self._is_rerun_of(known)
            return is_reload and self._code == known._code
        if not _are_same(self._function, known._function):
            text = "The hook %s replaces another one of that name; to keep both, rename one."
            _log.warning(text, self._function.__qualname__)
        return True

    def _is_rerun_of(self, known: Registration) -> bool:
        ours, theirs = self._module_code, known._module_code
        if self._module != known._module or ours is theirs or ours is None or theirs is None:
            return False
        if ours.co_filename != theirs.co_filename:  # else two files, loaded under one name
            return self._module == "__main__"  # the cells of a notebook
        return min(_lines(ours)) <= max(_lines(theirs))  # IPython compiles each statement by itself

    def _is_edit_of(self, known: Registration) -> bool:
        """Whether the same `def` was compiled again. All lambdas have one name."""
        if self._code is known._code or self._code is None or known._code is None:
            return False
        has_name = self._code.co_qualname == known._code.co_qualname != "<lambda>"
        homes = {getattr(one._function, "__module__", None) for one in (self, known)}
        return has_name and len(homes) == 1 and self._is_rerun_of(known)


def place_of(function: Callable[..., Any]) -> tuple[Any, ...]:
    """Where a function is defined; the same when that is done again."""
    module, name = (getattr(function, key, None) for key in ("__module__", "__qualname__"))
    # Lambdas and inner functions share a name without being the same function.
    return (id(function),) if not (module and name) or "<" in name else (module, name)


def _code_of(function: Callable[..., Any]) -> CodeType | None:
    function = innermost(function)
    if isinstance(function, partial):
        return _code_of(function.func)
    return getattr(function, "__code__", getattr(type(function).__call__, "__code__", None))


def _differ(one: Any, other: Any, depth: int = 4) -> bool:
    """Whether two callables certainly differ: in a class, or in plain data that they hold."""
    if one is other or not depth:
        return False
    if type(one) is not type(other):
        return True
    if isinstance(one, str | bytes | int | float | type | Enum | PurePath):
        return bool(one != other)
    ours, theirs = _contents(one), _contents(other)
    return len(ours) != len(theirs) or any(map(partial(_differ, depth=depth - 1), ours, theirs))


def _contents(one: Any) -> list[Any]:
    if isinstance(one, list | tuple | dict):
        return [*one, *one.values()] if isinstance(one, dict) else list(one)
    if isinstance(one, partial):
        return [one.func, *one.args, *one.keywords.values()]
    if inspect.ismethod(one):
        return [one.__self__]
    if inspect.isfunction(one):
        with suppress(ValueError):  # a variable has no value yet
            cells = [cell.cell_contents for cell in one.__closure__ or ()]
            return [*cells, *(one.__defaults__ or ()), *(one.__kwdefaults__ or {}).values()]
    return list(getattr(one, "__dict__", {}).values())


def _lines(code: CodeType) -> list[int]:
    return [line for *_, line in code.co_lines() if line]


def _running_module() -> tuple[str, CodeType | None, bool]:
    """The name and the code of the innermost module that is being run, and whether the caller is
    part of its import. A function that the main program calls, such as a fixture, is not."""
    frame: FrameType | None = sys._getframe(1)
    is_direct = True
    while frame is not None:
        module = frame.f_globals.get("__name__", "")
        if frame.f_code.co_name == "<module>":
            return module, frame.f_code, is_direct or not module.endswith("__main__")
        is_direct = is_direct and module.startswith("taskq.")
        frame = frame.f_back
    return "", None, False


def _are_same(one: Any, other: Any) -> bool:
    try:
        return bool(one == other or _parts(one) == _parts(other))
    except Exception:  # noqa: BLE001 - the user's objects, such as arrays, may refuse `==`
        return False


def _parts(one: Any) -> Any:
    """What decides the behaviour of a function or a bound method."""
    if inspect.ismethod(one):
        owner = one.__self__
        return one.__func__, owner if isinstance(owner, type) else owner.__reduce_ex__(2)
    if inspect.isfunction(one):
        return one.__code__, one.__defaults__, one.__kwdefaults__, one.__closure__
    return one
