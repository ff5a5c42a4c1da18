"""Parses and imports targets, which are references to an app or a function, like "shop:app".

Users pass a target on the command line. A worker also passes a target to each of its pool
processes, which import the object for themselves.
"""

import importlib
import importlib.util
import os
import re
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from importlib.machinery import ModuleSpec, SourceFileLoader
from pathlib import Path
from types import FrameType, ModuleType
from typing import Any, NamedTuple

from taskq.errors import TaskqError
from taskq.functions.django_setup import prepare_django
from taskq.functions.failure import describe_import
from taskq.functions.main_module import main_file, main_name
from taskq.primitives.lazy_imports import eager_imports, lookup, resolved

NOTEBOOK_ADVICE = """In a notebook, run the worker in a thread:

    import threading
    worker = app.worker(executor="thread")
    threading.Thread(target=worker.run, daemon=True).start()"""
_MISSING = object()
_DJANGO_ADVICE = (
    "\nFor Django's own tasks, run: python manage.py taskq_worker"
    "\nOr, with a broker: taskq up manage.py"
)


class WorkerError(TaskqError):
    """Raised when a worker cannot load its code, or has an invalid option."""


class WorkerBegins(BaseException):
    """Aborts the import of a target's module at the line where that module starts a worker.

    This happens in a script without an `if __name__ == "__main__"` guard. The definitions above
    that line remain usable, and the rest of the module is skipped.
    """


class Target(NamedTuple):
    """A reference to the object `name` in `module`."""

    module: str
    name: str
    # The path of the module's file, if the module was run as `__main__`.
    script: str = ""

    def __str__(self) -> str:
        return f"{self.script or self.module}:{self.name}"


def parse_target(text: str) -> Target:
    """Parses a string of the form "module:name". Raises WorkerError for any other form."""
    module, _, name = text.partition(":")
    has_slash = "/" in module or "\\" in module
    is_path = has_slash or (module.endswith(".py") and os.path.isfile(module))
    is_valid_module = module and not is_path and not module.startswith(".")
    is_valid_name = name and ":" not in name and "(" not in name
    if is_valid_module and is_valid_name:
        return Target(module, name)
    if os.path.basename(module) == "manage.py":
        raise WorkerError(
            f"{text!r} does not name an app.{_DJANGO_ADVICE}\nFor other commands, set"
            " DJANGO_SETTINGS_MODULE, and name taskq.contrib.django.worker:backends.default"
        )
    raise WorkerError(
        f"{text!r} does not name an app; write MODULE:APP, the module as you would import it and "
        f"the variable with your taskq.App, for example {_example(module, name)}.{_django_advice()}"
    )


def _example(module: str, name: str) -> str:
    """Suggests a valid target that resembles the user's invalid one, without importing anything."""
    path = module.removeprefix(os.getcwd() + os.sep).replace("\\", "/")
    # A file outside the working directory must be imported from its own folder.
    if path.startswith(("/", "../")):
        folder, _, file = path.rstrip("/").rpartition("/")
        return f"{_example(file, name)} in the folder {folder or '/'}"
    module_path = path.removesuffix(".py").removesuffix("__init__")
    parts = re.findall(r"[^./]+", module_path)  # Split at dots and slashes.
    if not parts:
        parts = ["shop"]  # The user gave no module, so use an example.
    if "src" in parts[:-1]:
        after_src = parts.index("src") + 1
        if not os.path.isfile(os.path.join(*parts[:after_src], "__init__.py")):
            # "src" is not a package, so it belongs on the import path, not in the module name.
            root = "/".join(parts[:after_src])
            inner_module = ".".join(parts[after_src:])
            return f"{_example(inner_module, name)} with PYTHONPATH={root}"
    if not name and len(parts) > 1:
        only_parent_exists = not _is_here(parts) and _is_here(parts[:-1])
        if only_parent_exists:
            name = parts.pop()  # The user wrote "shop.app" for "shop:app".
    if not name.isidentifier():
        name = "app"
    return f"{'.'.join(parts)}:{name}"


def _is_here(parts: list[str]) -> bool:
    """Returns whether the working directory contains the module with these name components."""
    path = os.path.join(*parts)
    return os.path.isdir(path) or os.path.isfile(f"{path}.py")


def _django_advice() -> str:
    has_project = os.path.isfile("manage.py")
    return _DJANGO_ADVICE if has_project else ""


def app_advice(target: Target) -> str:
    """Returns advice to append to the error for a target that is not an app, or "".

    The target's module must already be imported.
    """
    name = target.module
    namespace = getattr(sys.modules.get(name), "__dict__", {})
    with _loading_of(name):
        members = {key: lookup(namespace, key) for key in list(namespace)}
    # An app is recognized by its method `worker_functions`.
    apps = [key for key, value in members.items() if hasattr(type(value), "worker_functions")]
    if apps:
        return f" Did you mean {' or '.join(f'{name}:{app}' for app in apps)}?"
    if any(type(value).__name__ == "Celery" for value in members.values()):
        return f" A Celery app keeps its own worker: celery -A {name} worker"
    local_file = os.path.abspath(f"{name}.py")
    if os.path.isfile(local_file) and members.get("__file__") != local_file:
        return f" Another module of that name hides {name}.py; rename your file."
    if "__path__" in members:
        return f" For an app inside this package, write {name}.MODULE:APP.{_django_advice()}"
    return _django_advice()


def target_of(function: Callable[..., Any]) -> Target:
    """Returns the target for a function. Raises WorkerError if it cannot be imported by name."""
    module = getattr(function, "__module__", None)
    name = getattr(function, "__qualname__", None)
    # The names of lambdas and nested functions contain "<lambda>" or "<locals>".
    if not module or not name or "<" in name:
        raise WorkerError(
            f"{name or function!r} cannot be found by name in another process; define it at the "
            'top of a module, or run it with executor="thread".'
        )
    return _in_module(module, name)


def target_of_object(thing: object, home: str | None = None) -> Target:
    """Returns the target for an object, by searching the globals of all imported modules.

    Several modules may refer to the object. `home`, the module that created it, is preferred, and
    `__main__` is the last choice. Raises WorkerError if no module refers to the object.
    """
    candidates: list[tuple[int, str, str]] = []
    for key, module in list(sys.modules.items()):
        if key == home:
            rank = 0
        elif key != "__main__":
            rank = 1
        else:
            rank = 2
        members = getattr(module, "__dict__", None) or {}
        for name, value in list(members.items()):
            if value is thing:
                candidates.append((rank, members.get("__name__", key), name))
                break
    if candidates:
        _, module_name, name = min(candidates, key=lambda candidate: candidate[0])
        return _in_module(module_name, name)
    raise WorkerError(
        f"No module defines {thing!r}, so another process cannot find it; assign it to a name at "
        'the top of a module, or run it with executor="thread".'
    )


def _in_module(module: str, name: str) -> Target:
    """Builds a target, replacing `__main__` by the script's importable name."""
    if module != "__main__":
        return Target(module, name)
    script = main_file()
    real_name = main_name()
    if script is None or real_name is None:
        raise WorkerError(
            f"{name} was defined at a prompt, where another process cannot find it; put it into "
            f'a file, or run it with executor="thread". {NOTEBOOK_ADVICE}'
        )
    return Target(real_name, name, script)


def load(target: Target) -> Any:
    """Imports and returns the object that `target` refers to. Raises WorkerError on failure."""
    first, *rest = target.name.split(".")
    try:
        with eager_imports():
            prepare_django(target.module)
            module = _load_module(target)
            with _loading_of(target.module):
                value = resolved(vars(module).get(first, _MISSING))
    except (Exception, SystemExit) as error:
        raise WorkerError(f"Cannot load {target}: {_why_not_imported(target, error)}") from error
    if value is _MISSING:
        raise WorkerError(
            f"Cannot load {target}: {_where(target)} has no {first!r}.{app_advice(target)}"
        )
    for part in rest:
        if not hasattr(value, part):
            raise WorkerError(f"Cannot load {target}: {first} has no {part!r}.")
        value = getattr(value, part)
    return value


def _why_not_imported(target: Target, error: BaseException) -> str:
    text = f"{_where(target)} failed with\n{describe_import(error)}"
    if isinstance(error, ModuleNotFoundError) and error.name:
        searched = f"looked in the working folder {os.getcwd()} and on sys.path"
        # Check whether the missing module is the target itself, or one of its parent packages.
        # The added dots make "shop" match "shop" and "shop.tasks", but not "shopping".
        if f"{target.module}.".startswith(f"{error.name}."):
            return f"there is no module {error.name!r} ({searched})."
        return f"{text} ({searched} of {sys.executable})"
    if type(error).__module__.startswith("django") and "DJANGO_SETTINGS_MODULE" not in os.environ:
        return text + _django_advice()
    return text


def _load_module(target: Target) -> ModuleType:
    """Imports a target's module. If the module starts a worker, the import stops at that line.

    A script is loaded under its importable name, so that multiprocessing and pickle can find its
    functions. Its `if __name__ == "__main__":` block does not run.
    """
    name = target.module
    if name in sys.modules:
        return sys.modules[name]
    spec = _spec_of_script(target) if target.script else _find_spec(name)
    if spec is None or spec.loader is None:
        return importlib.import_module(name)
    # Import the module manually, because `import_module` would discard it after WorkerBegins.
    module = importlib.util.module_from_spec(spec)
    sys.modules[name] = module
    try:
        with _loading_of(name):
            spec.loader.exec_module(module)
    except WorkerBegins:
        pass
    except BaseException:
        sys.modules.pop(name, None)
        raise
    # Like a normal import, make the module an attribute of its parent package.
    package, _, attribute = name.rpartition(".")
    if package in sys.modules:
        setattr(sys.modules[package], attribute, module)
    return sys.modules[name]  # The module may have replaced its own entry.


def _spec_of_script(target: Target) -> ModuleSpec | None:
    """Returns the import spec for a target's script, extending `sys.path` if necessary."""
    path = Path(target.script)
    spec = _find_spec(target.module)
    if spec is None or not _is_same(spec, path):
        # `python shop/tasks.py` puts the folder `shop` on the path, but `import shop.tasks` needs
        # the folder above. Go up one folder for each dot in the module's name.
        sys.path.append(str(path.parents[target.module.count(".")]))
        spec = _find_spec(target.module)
    if spec is not None and _is_same(spec, path):
        return spec
    # An explicit loader also accepts a file whose name does not end in ".py".
    loader = SourceFileLoader(target.module, str(path))
    return importlib.util.spec_from_file_location(target.module, path, loader=loader)


def _is_same(spec: ModuleSpec, path: Path) -> bool:
    try:
        return spec.origin is not None and path.samefile(spec.origin)
    except OSError:
        return False


# The name of the module that `load` is currently importing.
_loading: str | None = None


@contextmanager
def _loading_of(module: str) -> Iterator[None]:
    """Surrounds the import of a target's module, and of the names that it imports lazily."""
    global _loading  # noqa: PLW0603 - tells `may_begin`, below, which module is being imported
    previously_loading = _loading
    _loading = module
    try:
        yield
    finally:
        _loading = previously_loading


def may_begin() -> bool:
    """Returns whether the calling code may start a worker.

    A script without an `if __name__ == "__main__"` guard would start another worker whenever it is
    imported. This function prevents that for two kinds of imports:

    - During `load`, it raises WorkerBegins in the target's module, and returns False in any other.
    - During an import in a child process of multiprocessing, it returns False.
    """
    # Find the module whose top-level code has led to this call.
    frame: FrameType | None = sys._getframe(1)
    while frame is not None and frame.f_code.co_name != "<module>":
        frame = frame.f_back
    module = "__main__" if frame is None else frame.f_globals.get("__name__")
    if module == "__main__":
        return True
    if _loading is not None:
        if module == _loading:
            raise WorkerBegins
        return False
    processes: Any = sys.modules.get("multiprocessing.process")
    if processes is None:
        return True
    # While a child process is starting, `_inheriting` is the only sign that it is a child.
    starting = getattr(processes.current_process(), "_inheriting", False)
    return not starting and processes.parent_process() is None


def _find_spec(name: str) -> ModuleSpec | None:
    try:
        return importlib.util.find_spec(name)
    except ImportError, ValueError:  # The parent package is missing, or is not a package.
        return None


def _where(target: Target) -> str:
    return target.script or f"module {target.module!r}"
