"""The module that Python runs as `__main__`, under the name by which others import it.

    started as                 the name of its module
    python shop.py             shop
    python -m shop.tasks       shop.tasks
    python shop/tasks.py       shop.tasks   (shop has an `__init__.py`)

So a task has one name, however the program that submits it and the worker were started.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Callable
from pathlib import Path
from types import ModuleType
from typing import Any


def main_name() -> str | None:
    """The name; None at a prompt, in a notebook and the like, where there is no file."""
    main = sys.modules.get("__main__")
    spec = getattr(main, "__spec__", None)
    if spec is not None and spec.name != "__main__":
        # `python -m shop` runs the module shop.__main__.
        return str(spec.name)
    file = main_file()
    return None if file is None else _name_of_file(Path(file))


def import_path(function: Callable[..., Any]) -> str:
    """The "module.function" of a function, also if its module runs as `__main__`."""
    module = function.__module__
    if module == "__main__":
        # A worker that loads the file as a module must find the same name.
        module = main_name() or module
    return f"{module}.{function.__qualname__}"


def main_file() -> str | None:
    """The absolute path of the file that runs as `__main__`."""
    file = getattr(sys.modules.get("__main__"), "__file__", None)
    return os.path.abspath(file) if file else None


def _name_of_file(path: Path) -> str:
    """As seen from the working folder, if each folder on the way is a package."""
    parts = [path.stem]
    try:
        inside = path.parent.relative_to(Path.cwd())
    except (ValueError, OSError):
        return path.stem
    folder = path.parent
    for name in reversed(inside.parts):
        if not (folder / "__init__.py").is_file():
            return path.stem
        parts.insert(0, name)
        folder = folder.parent
    return ".".join(parts)


def share_main() -> ModuleType | None:
    """Lets `from shop import app` in other modules find the `shop` that runs as `__main__`.

    Otherwise Python loads the file a second time, with a second app that knows other tasks. If that
    has happened already, returns the second module.
    """
    name = main_name()
    if name is None:
        return None
    main = sys.modules["__main__"]
    known = sys.modules.setdefault(name, main)
    if known is not main:
        return known
    package, _, last = name.rpartition(".")
    if package in sys.modules and not hasattr(sys.modules[package], last):
        setattr(sys.modules[package], last, main)
    return None
