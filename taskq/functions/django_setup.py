"""Sets Django up in a process that `manage.py` has not started. Imports Django only for that.

A project's `manage.py` may do anything before `django.setup()`: read a `.env` file, extend
`sys.path`, install django-configurations. So a process that `manage.py taskq_worker` starts runs
that script again, with the same arguments, and leaves it as soon as Django is set up.
"""

from __future__ import annotations

import importlib
import importlib.util
import json
import os
import runpy
import sys
from typing import Any

from taskq.functions.main_module import main_file

# For the processes that a worker starts: [its target's module, main module, main file, arguments,
# directory].
_SCRIPT_VARIABLE = "TASKQ_DJANGO_SCRIPT"
_OPTIONS_WITH_VALUE = ("-W", "-X", "--check-hash-based-pycs")


class _IsSetUp(BaseException):
    """Leaves the script."""


def pass_script_on(module: str) -> None:
    """Has the processes that load `module` for a worker run the script of this one first."""
    if file := main_file():
        spec = sys.modules["__main__"].__spec__
        name = spec.name if spec is not None and spec.name != "__main__" else ""
        os.environ[_SCRIPT_VARIABLE] = json.dumps([module, name, file, *_as_started()])


def _as_started() -> tuple[list[str], str]:
    """The arguments and the directory with which the script began. It may have changed both."""
    words = sys.orig_argv[1:]
    while words and words[0].startswith("-") and not words[0].startswith(("-m", "-c")):
        words = words[2 if words[0] in _OPTIONS_WITH_VALUE else 1 :]
    if words and words[0].startswith("-m"):
        return [sys.argv[0], *words[2 if words[0] == "-m" else 1 :]], os.getcwd()
    # Python has put the directory before a relative path.
    path = getattr(sys.modules["__main__"], "__file__", "")
    if words and path.endswith(os.sep + words[0]):
        return words, path.removesuffix(words[0])
    return (words if words[:1] == [path] else sys.argv), os.getcwd()


def prepare_django(module: str = "") -> None:
    """Does what `manage.py` does before `module` is imported, if the environment names a Django
    project: its models cannot be imported before."""
    wanted, *script = json.loads(os.environ.get(_SCRIPT_VARIABLE, "[null]"))
    if wanted != module and "DJANGO_SETTINGS_MODULE" not in os.environ:
        return
    if "django.apps" in sys.modules and sys.modules["django.apps"].apps.ready:
        return
    try:
        django: Any = importlib.import_module("django")
    except ImportError:
        return
    if wanted == module:
        _run_until_setup(django, *script)
    elif "DJANGO_CONFIGURATION" in os.environ and importlib.util.find_spec("configurations"):
        importlib.import_module("configurations").setup()
    else:
        django.setup()


def _run_until_setup(django: Any, name: str, file: str, arguments: list[str], folder: str) -> None:
    setup = django.setup

    def leaving(*args: Any, **kwargs: Any) -> None:
        django.setup = setup
        setup(*args, **kwargs)
        raise _IsSetUp

    django.setup, sys.argv = leaving, arguments
    os.chdir(folder)
    try:
        if name:
            runpy.run_module(name, run_name="__main__", alter_sys=True)
        else:
            runpy.run_path(file, run_name="__main__")
    except _IsSetUp:
        return
    finally:
        django.setup = setup
    raise RuntimeError(f"{file} has ended without calling django.setup()")
