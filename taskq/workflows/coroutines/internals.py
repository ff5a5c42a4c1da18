"""Checks that asyncio and anyio still have the private names on which async workflows depend.

`awaiting.py` recognizes waits by the names of functions, variables and attributes. If a new version
renamed one of them, nothing would fail. A workflow would instead stay in its worker, or let an undo
overtake the work that it reverses.

The check reads each module's code from its file, and not from the loaded module. Profilers and
tracers replace the loaded functions with wrappers, and anyio loads its modules only on demand.
"""

import _asyncio
import os
import platform
import re
import sys
from collections.abc import Iterator, Mapping
from functools import cache
from importlib.machinery import PathFinder
from types import CodeType
from typing import Any

# For each module, its functions by qualified name, with the names that each function must use.
type _Names = Mapping[str, Mapping[str, tuple[str, ...]]]

_ASYNCIO_NAMES: _Names = {
    "asyncio.events": {"Handle._run": ()},
    "asyncio.locks": {"Event.wait": (), "Lock.acquire": (), "Semaphore.acquire": ()},
    "asyncio.queues": {"Queue.get": (), "Queue.put": ()},
    "asyncio.taskgroups": {"TaskGroup.__aexit__": (), "TaskGroup._on_task_done": ()},
    "asyncio.tasks": {
        "_AsCompletedIterator._handle_completion": (),
        "_GatheringFuture.__init__": ("_children",),
        "_cancel_and_wait": ("fut",),
        "_wait": ("fs",),
        "_wait.<locals>._on_completion": (),
        "as_completed": ("fs",),
        "ensure_future.<locals>._wrap_awaitable": (),
        "gather": ("_GatheringFuture", "_log_destroy_pending"),
        "gather.<locals>._done_callback": (),
        "shield.<locals>._outer_done_callback": (),
        "sleep": ("_set_result_unless_cancelled",),
        "wait": ("_wait",),
        "wait_for": ("fut",),
    },
}
# The attributes of the classes that are written in C.
_ASYNCIO_ATTRIBUTES = {
    _asyncio.Future: ("_callbacks", "_log_traceback", "_result"),
    _asyncio.Task: ("_log_destroy_pending",),
}
_ANYIO_NAMES: _Names = {
    "anyio._backends._asyncio": {
        "AsyncIOBackend.run_sync_in_worker_thread": (),
        "CancelScope.__enter__": ("_host_task",),
        "Event.__init__": ("asyncio", "Event"),
        "Lock.acquire": (),
        "Semaphore.acquire": (),
        "TaskGroup.__aexit__": (),
        "TaskGroup._spawn.<locals>.task_done": (),
        "TaskGroup.start": (),
    },
    "anyio._core._tasks": {
        "TaskHandle.__await__": (),
        "TaskHandle.__init__": ("_cancel_scope",),
        "TaskHandle.wait": (),
    },
}

# The newest versions that have passed the tests of async workflows.
_TESTED_PYTHONS = "3.14.8 or 3.15.1"
_TESTED_ANYIO = "4.17.0"
# The first version of anyio with all those names. Earlier ones lack the features, too.
_ANYIO_WITH_ALL_NAMES = (4, 14)


def incompatibility() -> str:
    """Returns why async workflows cannot run in this process, or an empty string if they can.

    anyio counts from the moment when it is imported. Only the first calls take any time.
    """
    problem = _asyncio_problem()
    if not problem and sys.modules.get("anyio") is not None:
        return _anyio_problem()
    return problem


@cache
def _asyncio_problem() -> str:
    missing = list(_missing(_ASYNCIO_NAMES))
    for owner, names in _ASYNCIO_ATTRIBUTES.items():
        missing += [
            f"asyncio.{owner.__name__}.{name}" for name in names if not hasattr(owner, name)
        ]
    if not missing:
        return ""
    return _explain(f"Python {platform.python_version()}", missing, f"Python {_TESTED_PYTHONS}")


@cache
def _anyio_problem() -> str:
    missing = list(_missing(_ANYIO_NAMES))
    if not missing:
        return ""
    from importlib import metadata  # Imported here, because the import is slow.

    try:
        version = metadata.version("anyio")
    except metadata.PackageNotFoundError:
        version = "of an unknown version"
    numbers = tuple(map(int, re.findall(r"\d+", version)))
    if numbers and numbers < _ANYIO_WITH_ALL_NAMES:
        return ""
    return _explain(f"anyio {version}", missing, f"anyio=={_TESTED_ANYIO}")


def _explain(installed: str, missing: list[str], tested: str) -> str:
    return (
        f"Async workflows do not work with {installed}: taskq needs {', '.join(missing)}. "
        f"Upgrade taskq, or install {tested}."
    )


def _missing(expected: _Names) -> Iterator[str]:
    """Yields each expected function that does not exist, and each name that one does not use."""
    for module, functions in expected.items():
        found = {code.co_qualname: code for code in _code_objects(_read_code(module))}
        for function, names in functions.items():
            code = found.get(function)
            if code is None:
                yield f"{module}.{function}"
                continue
            used = {*code.co_names, *code.co_varnames, *code.co_cellvars}
            yield from (f"{name} in {module}.{function}" for name in names if name not in used)


def _read_code(module: str) -> CodeType | None:
    """Returns the code of a module of an imported package, or None if there is no such module."""
    package, *folders, _ = module.split(".")
    places = [os.path.join(root, *folders) for root in sys.modules[package].__path__]
    spec: Any = PathFinder.find_spec(module, places)
    return None if spec is None else spec.loader.get_code(module)


def _code_objects(code: object) -> Iterator[CodeType]:
    """Yields a code object and all that are nested in it. Yields nothing for any other object."""
    if isinstance(code, CodeType):
        yield code
        for constant in code.co_consts:
            yield from _code_objects(constant)
