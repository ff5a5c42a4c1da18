"""Imports the public interface, and copies its names into the package `taskq`.

To keep `import taskq` fast and each process small, the interface has three parts.
`taskq.public.core` is loaded at once. `taskq.public.deferred` and `taskq.public.worker` are loaded
when a program first uses one of their names. For that purpose, `taskq/__init__.py` installs
`find_attribute` as the package's `__getattr__`.
"""

import os
import sys
import weakref
from collections.abc import Callable
from functools import partial
from importlib import import_module
from importlib.util import find_spec
from types import ModuleType

from taskq.primitives.interrupts import keep_interrupts
from taskq.primitives.lazy_imports import exempt_taskq

# A weak reference to the package `taskq`. With a strong reference, taskq's modules would be
# destroyed very late in Python's shutdown. Under eventlet, destroying their log handlers that late
# prints an error.
root_package: ModuleType = weakref.proxy(sys.modules["taskq"])

_PARTS = ("taskq.public.core", "taskq.public.deferred", "taskq.public.worker")
# The public names of each part that has been loaded.
_exported: dict[str, list[str]] = {}


def is_hurried_command() -> bool:
    """Returns whether this process is a command that does not need the library's public names.

    `taskq --help` needs none of the library. A node and its gateway import only the modules that
    they use, and a node first installs its signal handlers.

    Python imports the package before it runs the command, so the command cannot set a flag in
    time. A false positive is harmless, because `find_attribute` loads the library on demand.
    """
    program, *arguments = getattr(sys, "argv", None) or [""]
    name = os.path.basename(program)
    is_help = name == "taskq" and arguments in (["--help"], ["-h"])
    return is_help or name in ("tq-broker", "tq-gateway")


def load_core() -> None:
    """Loads the names for declaring and submitting tasks."""
    _export("taskq.public.core")
    for name, module in sys.modules.copy().items():
        if name.startswith("taskq.") and module is not None:
            _expose_submodules(module)


def load_deferred() -> None:
    """Loads all that a process needs in order to run tasks and workflows."""
    _export("taskq.public.core")
    _export("taskq.public.deferred")


def load_all() -> None:
    """Loads all public names."""
    names = [name for part in _PARTS for name in _export(part)]
    vars(root_package)["__all__"] = sorted(names)


def find_attribute(name: str) -> object:
    """Loads and returns an attribute of `taskq`. Raises AttributeError if it does not exist."""
    if _has_submodule(root_package, name):
        return _import_submodule(root_package, name)
    # Tools probe every module for names such as `__wrapped__`. That must not trigger imports.
    if not name.startswith("_"):
        load_deferred()
    if name == "__all__" or not (name.startswith("_") or name in vars(root_package)):
        load_all()
    if name in vars(root_package):
        return vars(root_package)[name]
    message = f"module 'taskq' has no attribute {name!r}"
    if name in ("task", "shared_task", "workflow"):
        message += "; write app = taskq.App(), and @app.task or @app.workflow"
    raise AttributeError(message)


def list_attributes() -> list[str]:
    """Returns the names for `dir(taskq)`."""
    load_all()
    return list(vars(root_package))


def attribute_finder(package_name: str, **modules: str) -> Callable[[str], object]:
    """Returns a `__getattr__` for a package that imports its exported names at their first use.

    `modules` has the module of each such name. A process that needs only a small module of the
    package then does not load the rest.
    """

    def find(name: str) -> object:
        package = sys.modules[package_name]
        if name not in modules:
            return _import_submodule(package, name)
        return vars(package).setdefault(name, getattr(import_module(modules[name]), name))

    return find


def _export(module_name: str) -> list[str]:
    """Copies the public names of a module into `taskq`, once. Returns these names."""
    if module_name in _exported:
        return _exported[module_name]
    exempt_taskq()  # The program may have set its own mode or filter since `import taskq`.
    # Without `keep_interrupts`, Python could swallow a Ctrl-C that arrives during an import.
    restore_hook = keep_interrupts()
    try:
        module = import_module(module_name)
    finally:
        restore_hook()
    for name in module.__all__:
        # Keep an existing value, because a test may have patched it.
        vars(root_package).setdefault(name, getattr(module, name))
    _exported[module_name] = module.__all__
    return _exported[module_name]


def _expose_submodules(module: ModuleType) -> None:
    """Makes a package import its submodules on attribute access, as in `taskq.app.graph`."""
    if "__path__" in vars(module):
        vars(module).setdefault("__getattr__", partial(_import_submodule, module))


def _has_submodule(package: ModuleType, name: str) -> bool:
    if name.startswith("_") or not name.isidentifier():
        return False
    return find_spec(f"{package.__name__}.{name}") is not None


def _import_submodule(package: ModuleType, name: str) -> ModuleType:
    if not _has_submodule(package, name):
        raise AttributeError(f"module {package.__name__!r} has no attribute {name!r}")
    module = import_module(f"{package.__name__}.{name}")
    _expose_submodules(module)
    return module
