"""Decides what happens when a task or a hook is registered under a name that is already taken.

For a task, the outcome depends on the second definition:

- An identical definition silently replaces the first.
- New code from a module reload or a notebook cell silently replaces the first.
- A function with a different qualified name raises ValueError.
- The same code bound to different data raises ValueError, if both tasks are registered during
  import. For example, `english.greet` and `french.greet` are the same method, bound to two objects.
  Without the error, submitting `english.greet` would run `french.greet`.
- Anything else, such as different options, replaces the first with a warning.

Python creates a new code object each time it executes a module. Comparing these code objects
distinguishes a reload from a name clash within one import.
"""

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
    """Records a function, its options, and the module that was executing when it was registered."""

    def __init__(self, function: Callable[..., Any], options: Mapping[str, object]) -> None:
        self._function = function
        self._options = options
        self._code = _code_of(function)
        self._place = place_of(function)
        self._module, self._module_code, self._is_at_import = _running_module()

    def replace_task(self, previous: Registration, name: str) -> bool:
        """Applies this module's rules to a task that replaces `previous`.

        Returns whether a warning was logged. Raises ValueError if the two definitions conflict.
        """
        is_interchangeable, has_equal_data = self._compare_functions(previous)
        # A rerun executes the same module again. An edit is a rerun that recompiles the function.
        is_rerun = self._is_rerun_of(previous)
        is_redefinition = self._is_edit_of(previous) or (is_interchangeable and is_rerun)
        is_other_function = not is_redefinition and self._place != previous._place
        # Detect the same code with different data, as in `english.greet` and `french.greet`.
        are_both_imported = self._is_at_import and previous._is_at_import and not is_rerun
        differs_only_in_data = self._code is previous._code and not has_equal_data
        if is_other_function or (are_both_imported and differs_only_in_data):
            hint = " (does a decorator lack functools.wraps?)" if "<locals>" in name else ""
            raise ValueError(
                f"name: a task named {name!r} already exists; pass another name= to one of"
                f" them{hint}"
            )
        changed = [
            key
            for key, value in self._options.items()
            if not _are_same(value, previous._options.get(key))
        ]
        if self._is_edit_of(previous) or (is_interchangeable and not changed):
            return False
        _log.warning(
            "The task %s is defined again, with another %s. Workers know only the last definition;"
            " to keep both, pass another name= to one of them.",
            name,
            " and ".join(changed) if is_interchangeable else "function",
        )
        return True

    def _compare_functions(self, previous: Registration) -> tuple[bool, bool]:
        """Returns `(is_interchangeable, has_equal_data)` for the functions of two registrations.

        `has_equal_data` is the weaker claim. It means that the functions appear to hold equal data,
        such as a closure's variables or a method's `self`.
        """
        is_interchangeable = _are_same(self._function, previous._function)
        has_equal_data = is_interchangeable
        if inspect.ismethod(self._function) and not self._is_rerun_of(previous):
            # Bound methods are `==` only if they belong to the very same object. Require that,
            # because two objects that are equal now may be configured differently later.
            is_interchangeable = self._function == previous._function
            owner = self._function.__self__
            previous_owner = getattr(previous._function, "__self__", None)
            # Two different instances may still have equal contents.
            if not has_equal_data and not isinstance(owner, type):
                has_equal_data = is_equal(owner, previous_owner)
        elif not has_equal_data:
            # A decorator may have run again, and created a new but equivalent wrapper.
            has_equal_data = not _differ(self._function, previous._function)
        return is_interchangeable, has_equal_data

    def replaces_hook(self, previous: Registration) -> bool:
        """Returns whether this hook replaces `previous`, instead of being added after it.

        Logs a warning if it replaces the same function with other data, such as another wrapper.
        """
        if self._is_edit_of(previous):
            return True
        if not inspect.isfunction(self._function) or self._place != previous._place:
            # The two hooks cannot be matched by name. They count as the same hook only if a
            # reloaded module registers the same code again. A notebook cell (`__main__`) is not a
            # reload: one cell may register `english.greet`, and the next `french.greet`.
            is_reload = self._module != "__main__" and self._is_rerun_of(previous)
            return is_reload and self._code == previous._code
        if self._code != previous._code and not self._is_rerun_of(previous):
            return False  # Two definitions share a name, such as `_`.
        if not _are_same(self._function, previous._function):
            text = "The hook %s replaces another one of that name; to keep both, rename one."
            _log.warning(text, self._function.__qualname__)
        return True

    def _is_rerun_of(self, previous: Registration) -> bool:
        """Returns whether the module that registered `previous` is being executed again."""
        code = self._module_code
        previous_code = previous._module_code
        if code is None or previous_code is None:
            return False
        if self._module != previous._module or code is previous_code:
            return False
        if code.co_filename != previous_code.co_filename:
            # In `__main__`, a new file name means a new notebook cell, which counts as a rerun.
            # Elsewhere, it means that an unrelated file was loaded under the same module name.
            return self._module == "__main__"
        # IPython compiles each statement of a cell separately. So code that begins below the last
        # line of the previous code is just a later statement, and not a rerun.
        return min(_lines(code)) <= max(_lines(previous_code))

    def _is_edit_of(self, previous: Registration) -> bool:
        """Returns whether the `def` statement of `previous` was compiled again."""
        if self._code is previous._code or self._code is None or previous._code is None:
            return False
        name = self._code.co_qualname
        # All lambdas share one name, so the name does not identify a lambda.
        if name == "<lambda>" or name != previous._code.co_qualname:
            return False
        module = getattr(self._function, "__module__", None)
        previous_module = getattr(previous._function, "__module__", None)
        return module == previous_module and self._is_rerun_of(previous)


def place_of(function: Callable[..., Any]) -> tuple[str, str] | tuple[int]:
    """Returns a function's module and qualified name, which identify it across reloads.

    Different lambdas and inner functions can share a name. For these, and for callables without a
    name, the tuple holds only the object's `id()`.
    """
    module = getattr(function, "__module__", None)
    name = getattr(function, "__qualname__", None)
    if module and name and "<" not in name:
        return (module, name)
    return (id(function),)


def _code_of(function: Callable[..., Any]) -> CodeType | None:
    """Returns the code of a callable, looking through decorators and `partial`."""
    function = innermost(function)
    if isinstance(function, partial):
        return _code_of(function.func)
    call_method_code = getattr(type(function).__call__, "__code__", None)
    return getattr(function, "__code__", call_method_code)


def _differ(first: object, second: object, depth: int = 4) -> bool:
    """Returns whether two objects certainly differ in their types or in the data that they hold.

    The comparison descends at most `depth` levels.
    """
    if first is second or not depth:
        return False
    if type(first) is not type(second):
        return True
    if isinstance(first, str | bytes | int | float | type | Enum | PurePath):
        return bool(first != second)
    first_contents = _contents(first)
    second_contents = _contents(second)
    if len(first_contents) != len(second_contents):
        return True
    pairs = zip(first_contents, second_contents, strict=True)
    return any(_differ(left, right, depth - 1) for left, right in pairs)


def _contents(value: object) -> list[object]:
    """Returns the objects that a container, a callable or an instance holds."""
    if isinstance(value, dict):
        return [*value, *value.values()]
    if isinstance(value, list | tuple):
        return list(value)
    if isinstance(value, partial):
        return [value.func, *value.args, *value.keywords.values()]
    if inspect.ismethod(value):
        return [value.__self__]
    if inspect.isfunction(value):
        with suppress(ValueError):  # a variable has no value yet
            cells = [cell.cell_contents for cell in value.__closure__ or ()]
            defaults = value.__defaults__ or ()
            keyword_defaults = value.__kwdefaults__ or {}
            return [*cells, *defaults, *keyword_defaults.values()]
    return list(getattr(value, "__dict__", {}).values())


def _lines(code: CodeType) -> list[int]:
    return [line for *_, line in code.co_lines() if line]


def _running_module() -> tuple[str, CodeType | None, bool]:
    """Finds the innermost module whose top-level code is executing.

    Returns `(name, code, is_at_import)`. `is_at_import` is true in two cases:

    - The module is being imported.
    - The module is the main program, and the registration is one of its top-level statements.
      A registration inside a function, such as a test fixture, does not count.
    """
    frame: FrameType | None = sys._getframe(1)
    is_top_level = True
    while frame is not None:
        module = frame.f_globals.get("__name__", "")
        if frame.f_code.co_name == "<module>":
            is_at_import = is_top_level or not module.endswith("__main__")
            return module, frame.f_code, is_at_import
        if is_top_level and not module.startswith("taskq."):
            is_top_level = False  # The call has passed through one of the user's functions.
        frame = frame.f_back
    return "", None, False


def _are_same(first: object, second: object) -> bool:
    """Returns whether two values are equal, or are functions with equal code and data."""
    try:
        return bool(first == second or _parts(first) == _parts(second))
    except Exception:  # noqa: BLE001 - the user's objects, such as arrays, may refuse `==`
        return False


def _parts(value: object) -> object:
    """Returns the code and data that determine how a function or a bound method behaves."""
    if inspect.ismethod(value):
        owner = value.__self__
        if isinstance(owner, type):
            return value.__func__, owner
        # Use the object's state for pickle protocol 2, because its class may not define `==`.
        return value.__func__, owner.__reduce_ex__(2)
    if inspect.isfunction(value):
        return value.__code__, value.__defaults__, value.__kwdefaults__, value.__closure__
    return value
