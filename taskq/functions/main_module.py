"""Finds the importable name of the module that is running as `__main__`.

    command                    module name
    python shop.py             shop
    python -m shop.tasks       shop.tasks
    python shop/tasks.py       shop.tasks   (if shop has an `__init__.py`)

A task's default name includes its module's name. Using the importable name ensures that the
submitter and the worker agree, no matter how each of them was started.
"""

import os
import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Any


def main_name() -> str | None:
    """Returns the importable name of `__main__`, or None if it has no file, as in a notebook."""
    main = sys.modules.get("__main__")
    spec = getattr(main, "__spec__", None)
    if spec is not None and spec.name != "__main__":
        # The program was started with `python -m`, so the spec has the module's real name.
        return str(spec.name)
    file = main_file()
    return None if file is None else _name_of_file(Path(file))


def import_path(function: Callable[..., Any]) -> str:
    """Returns "module.function", with `__main__` replaced by the module's importable name."""
    module = function.__module__
    if module == "__main__":
        # A worker that loads the file as a module must find the same name.
        module = main_name() or module
    return f"{module}.{function.__qualname__}"


def main_file() -> str | None:
    """Returns the absolute path of the file that is running as `__main__`, or None."""
    file = getattr(sys.modules.get("__main__"), "__file__", None)
    return os.path.abspath(file) if file else None


def _name_of_file(path: Path) -> str:
    """Returns a file's dotted module name, relative to the working directory.

    If the file is outside that directory, or a folder in between is not a package, the result is
    just the file's stem.
    """
    parts = [path.stem]
    try:
        inside = path.parent.relative_to(Path.cwd())
    except ValueError, OSError:
        return path.stem
    folder = path.parent
    for name in reversed(inside.parts):
        if not (folder / "__init__.py").is_file():
            return path.stem
        parts.insert(0, name)
        folder = folder.parent
    return ".".join(parts)


def share_main() -> ModuleType | None:
    """Registers `__main__` in `sys.modules` under its importable name.

    Otherwise, `from shop import app` would load a running `shop.py` a second time, and create a
    second app with its own tasks.

    Normally returns None. If the module has already been loaded a second time, nothing is
    registered, and that second copy is returned.
    """
    name = main_name()
    if name is None:
        return None
    main = sys.modules["__main__"]
    registered = sys.modules.setdefault(name, main)
    if registered is not main:
        return registered
    # Like a normal import, make the module an attribute of its parent package.
    package, _, attribute = name.rpartition(".")
    if package in sys.modules and not hasattr(sys.modules[package], attribute):
        setattr(sys.modules[package], attribute, main)
    return None
