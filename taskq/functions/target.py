"""Names of Python things, "module:name", and how a process finds what they name."""

from __future__ import annotations

import importlib
import importlib.util
import os
import re
import sys
from collections.abc import Callable
from importlib.machinery import ModuleSpec, SourceFileLoader
from pathlib import Path
from types import FrameType, ModuleType
from typing import Any, NamedTuple

from taskq.errors import TaskqError
from taskq.functions.django_setup import prepare_django
from taskq.functions.failure import describe_import
from taskq.functions.main_module import main_file, main_name

NOTEBOOK_ADVICE = """In a notebook, run the worker in a thread:

    import threading
    worker = app.worker(executor="thread")
    threading.Thread(target=worker.run, daemon=True).start()"""
_DJANGO_ADVICE = (
    "\nFor Django's own tasks, run: python manage.py taskq_worker"
    "\nOr, with a broker: taskq up manage.py"
)


class WorkerError(TaskqError):
    """The worker cannot start: the function cannot be loaded, or an option is wrong."""


class WorkerBegins(BaseException):
    """A module that is being loaded for a worker starts a worker: a script without
    `if __name__ == "__main__"`. All that it defines before is there; the rest is not run."""


class Target(NamedTuple):
    """A thing by name. `script` is the path of the module's file if it ran as `__main__`."""

    module: str
    name: str
    script: str = ""

    def __str__(self) -> str:
        return f"{self.script or self.module}:{self.name}"


def parse_target(text: str) -> Target:
    """The target that "module:name" stands for. Raises WorkerError for any other form."""
    module, _, name = text.partition(":")
    is_path = "/" in module or "\\" in module or (module.endswith(".py") and os.path.isfile(module))
    if module and name and not (is_path or module.startswith(".") or {*name} & {":", "("}):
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
    """A valid target that resembles an invalid one. Imports nothing."""
    path = module.removeprefix(os.getcwd() + os.sep).replace("\\", "/")
    if path.startswith(("/", "../")):
        folder, _, file = path.rstrip("/").rpartition("/")
        return f"{_example(file, name)} in the folder {folder or '/'}"
    parts = re.findall(r"[^./]+", path.removesuffix(".py").removesuffix("__init__")) or ["shop"]
    if "src" in parts[:-1]:
        end = parts.index("src") + 1
        if not os.path.isfile(os.path.join(*parts[:end], "__init__.py")):
            root, below = "/".join(parts[:end]), ".".join(parts[end:])
            return f"{_example(below, name)} with PYTHONPATH={root}"
    if not name and parts[1:] and not _is_here(parts) and _is_here(parts[:-1]):
        name = parts.pop()  # shop.app
    return f"{'.'.join(parts)}:{name if name.isidentifier() else 'app'}"


def _is_here(parts: list[str]) -> bool:
    """Whether the working folder has this module."""
    path = os.path.join(*parts)
    return os.path.isdir(path) or os.path.isfile(f"{path}.py")


def _django_advice() -> str:
    has_project = os.path.isfile("manage.py")
    return _DJANGO_ADVICE if has_project else ""


def app_advice(target: Target) -> str:
    """What to try if the module of a target was imported, but the target is not an app. It is
    empty, or sentences to append to an error."""
    name = target.module
    members = getattr(sys.modules.get(name), "__dict__", {}).copy()
    apps = [key for key, one in members.items() if hasattr(type(one), "worker_functions")]
    if apps:
        return f" Did you mean {' or '.join(f'{name}:{app}' for app in apps)}?"
    if any(type(one).__name__ == "Celery" for one in members.values()):
        return f" A Celery app keeps its own worker: celery -A {name} worker"
    own = os.path.abspath(f"{name}.py")
    if os.path.isfile(own) and members.get("__file__") != own:
        return f" Another module of that name hides {name}.py; rename your file."
    if "__path__" in members:
        return f" For an app inside this package, write {name}.MODULE:APP.{_django_advice()}"
    return _django_advice()


def target_of(function: Callable[..., Any]) -> Target:
    """How a pool process finds `function` again. Raises WorkerError if it cannot."""
    module, name = getattr(function, "__module__", None), getattr(function, "__qualname__", None)
    if not module or not name or "<" in name:
        raise WorkerError(
            f"{name or function!r} cannot be found by name in another process; define it at the "
            'top of a module, or run it with executor="thread".'
        )
    return _in_module(module, name)


def target_of_object(thing: object, home: str | None = None) -> Target:
    """How a pool process finds an object that some module holds under a name of its own.

    `home` is the module that made it, if known. Other modules may have imported it, among them
    the script that starts the worker. Raises WorkerError if no module holds it.
    """
    found: list[tuple[int, str, str]] = []
    for key, module in list(sys.modules.items()):
        members = getattr(module, "__dict__", None) or {}
        for name, value in list(members.items()):
            if value is thing:
                rank = 0 if key == home else 2 if key == "__main__" else 1
                found.append((rank, members.get("__name__", key), name))
                break
    if found:
        _, module_name, name = min(found, key=lambda one: one[0])
        return _in_module(module_name, name)
    raise WorkerError(
        f"No module defines {thing!r}, so another process cannot find it; assign it to a name at "
        'the top of a module, or run it with executor="thread".'
    )


def _in_module(module: str, name: str) -> Target:
    if module != "__main__":
        return Target(module, name)
    script, real_name = main_file(), main_name()
    if script is None or real_name is None:
        raise WorkerError(
            f"{name} was defined at a prompt, where another process cannot find it; put it into "
            f'a file, or run it with executor="thread". {NOTEBOOK_ADVICE}'
        )
    return Target(real_name, name, script)


def load(target: Target) -> Any:
    """What `target` names. Raises WorkerError saying what is missing."""
    try:
        prepare_django(target.module)
        module = _load_module(target)
    except (Exception, SystemExit) as error:
        raise WorkerError(f"Cannot load {target}: {_why_not_imported(target, error)}") from error
    found = vars(module)
    first, *rest = target.name.split(".")
    if first not in found:
        raise WorkerError(
            f"Cannot load {target}: {_where(target)} has no {first!r}.{app_advice(target)}"
        )
    thing = found[first]
    for part in rest:
        if not hasattr(thing, part):
            raise WorkerError(f"Cannot load {target}: {first} has no {part!r}.")
        thing = getattr(thing, part)
    return thing


def _why_not_imported(target: Target, error: BaseException) -> str:
    text = f"{_where(target)} failed with\n{describe_import(error)}"
    if isinstance(error, ModuleNotFoundError) and error.name:
        looked = f"looked in the working folder {os.getcwd()} and on sys.path"
        if f"{target.module}.".startswith(f"{error.name}."):
            return f"there is no module {error.name!r} ({looked})."
        return f"{text} ({looked} of {sys.executable})"
    if type(error).__module__.startswith("django") and "DJANGO_SETTINGS_MODULE" not in os.environ:
        return text + _django_advice()
    return text


def _load_module(target: Target) -> ModuleType:
    """Imports the module of a target, until it starts a worker itself.

    A script becomes the module that it is for others, so that multiprocessing and pickle find its
    functions. Its `if __name__ == "__main__":` part stays out of it.
    """
    global _loading  # noqa: PLW0603 - `may_begin` has no other way to know
    name = target.module
    if name in sys.modules:
        return sys.modules[name]
    spec = _spec_of_script(target) if target.script else _find_spec(name)
    if spec is None or spec.loader is None:
        return importlib.import_module(name)
    module = importlib.util.module_from_spec(spec)
    sys.modules[name] = module
    before, _loading = _loading, name
    try:
        spec.loader.exec_module(module)
    except WorkerBegins:
        pass
    except BaseException:
        sys.modules.pop(name, None)
        raise
    finally:
        _loading = before
    package, _, last = name.rpartition(".")
    if package in sys.modules:
        setattr(sys.modules[package], last, module)
    return sys.modules[name]  # a module may put something else there


def _spec_of_script(target: Target) -> ModuleSpec | None:
    path = Path(target.script)
    spec = _find_spec(target.module)
    if spec is None or not _is_same(spec, path):
        # `python shop/tasks.py` looks for modules in `shop`, not beside it.
        sys.path.append(str(path.parents[target.module.count(".")]))
        spec = _find_spec(target.module)
    if spec is not None and _is_same(spec, path):
        return spec
    loader = SourceFileLoader(target.module, str(path))  # whatever the file's name ends with
    return importlib.util.spec_from_file_location(target.module, path, loader=loader)


def _is_same(spec: ModuleSpec, path: Path) -> bool:
    try:
        return spec.origin is not None and path.samefile(spec.origin)
    except OSError:
        return False


# The module that `load` imports now.
_loading: str | None = None


def may_begin() -> bool:
    """Whether a worker may begin here. False in a module that is only imported for its functions,
    by a worker or by a child process of multiprocessing: a script without
    `if __name__ == "__main__"`. Raises WorkerBegins in the module that `load` imports.
    """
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
    # While such a process starts, it has only this mark.
    starting = getattr(processes.current_process(), "_inheriting", False)
    return not starting and processes.parent_process() is None


def _find_spec(name: str) -> ModuleSpec | None:
    try:
        return importlib.util.find_spec(name)
    except (ImportError, ValueError):  # its package is not there, or is no package
        return None


def _where(target: Target) -> str:
    return target.script or f"module {target.module!r}"
