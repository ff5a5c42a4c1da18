"""Initializes Django in worker processes that were not started through `manage.py`.

A project's `manage.py` may do important work before `django.setup()`, such as reading a `.env` file
or extending `sys.path`. Each subprocess of `manage.py taskq_worker` therefore runs that script
again with the same arguments, and aborts it as soon as Django is set up.

Django is imported only if the environment refers to a Django project.
"""

import importlib
import importlib.util
import json
import os
import runpy
import sys
from typing import Any

from taskq.functions.main_module import main_file

# This environment variable tells a worker's subprocesses how to rerun the script. It is a JSON
# list: [module to load, script's module name, script's path, arguments, working directory].
_SCRIPT_VARIABLE = "TASKQ_DJANGO_SCRIPT"
# The options of the Python interpreter that are followed by a value.
_OPTIONS_WITH_VALUE = ("-W", "-X", "--check-hash-based-pycs")


class _IsSetUp(BaseException):
    """Raised to abort the script once `django.setup()` has finished."""


def pass_script_on(module: str) -> None:
    """Makes subprocesses rerun the current script before they import `module`."""
    if file := main_file():
        spec = sys.modules["__main__"].__spec__
        # The script has a module name only if it was started with `python -m`.
        name = spec.name if spec is not None and spec.name != "__main__" else ""
        os.environ[_SCRIPT_VARIABLE] = json.dumps([module, name, file, *_as_started()])


def _as_started() -> tuple[list[str], str]:
    """Returns `sys.argv` and the working directory as they were when the script started.

    The script may have changed both. If an original value is unknown, the current one is returned.
    """
    arguments = sys.orig_argv[1:]
    # Skip the interpreter's own options.
    while arguments and arguments[0].startswith("-") and not arguments[0].startswith(("-m", "-c")):
        option_length = 2 if arguments[0] in _OPTIONS_WITH_VALUE else 1
        arguments = arguments[option_length:]
    if not arguments:
        return sys.argv, os.getcwd()
    first = arguments[0]
    if first.startswith("-m"):
        option_length = 2 if first == "-m" else 1  # Python accepts "-m name" and "-mname".
        return [sys.argv[0], *arguments[option_length:]], os.getcwd()
    # If the script's path was relative, `__file__` is the original directory plus that path.
    path = getattr(sys.modules["__main__"], "__file__", "")
    if path.endswith(os.sep + first):
        return arguments, path.removesuffix(first)
    if first == path:  # The path was absolute, so it does not reveal the original directory.
        return arguments, os.getcwd()
    return sys.argv, os.getcwd()


def prepare_django(module: str = "") -> None:
    """Sets up Django before `module` is imported, if the environment refers to a Django project.

    Django's models cannot be imported until the setup has run.
    """
    # Without the variable, the default "[null]" makes `module_to_load` None and `script` empty.
    module_to_load, *script = json.loads(os.environ.get(_SCRIPT_VARIABLE, "[null]"))
    has_script = module_to_load == module
    if not has_script and "DJANGO_SETTINGS_MODULE" not in os.environ:
        return
    if "django.apps" in sys.modules and sys.modules["django.apps"].apps.ready:
        return
    try:
        django: Any = importlib.import_module("django")
    except ImportError:
        return
    if has_script:
        _run_until_setup(django, *script)
    elif "DJANGO_CONFIGURATION" in os.environ and importlib.util.find_spec("configurations"):
        # The project uses the package django-configurations, which has its own setup function.
        importlib.import_module("configurations").setup()
    else:
        django.setup()


def _run_until_setup(django: Any, name: str, file: str, arguments: list[str], folder: str) -> None:
    """Runs a script until it has called `django.setup()`.

    `name` is the script's module name if it was started with `python -m`, and otherwise empty.
    """
    setup = django.setup

    def setup_and_abort(*args: object, **kwargs: object) -> None:
        django.setup = setup
        setup(*args, **kwargs)
        raise _IsSetUp

    django.setup = setup_and_abort
    sys.argv = arguments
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
