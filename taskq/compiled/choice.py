"""Decides at import time whether a process uses the compiled C extension or pure Python.

The extension is kept in a folder outside Python's import path, and is loaded by an import hook. The
hook is installed only if no source file has changed since it was compiled. A stale extension
therefore never hides an edit.
"""

import os
import sys
from collections.abc import Collection
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec
from importlib.util import module_from_spec, source_hash, spec_from_file_location
from typing import NamedTuple

from taskq.compiled.modules import MODULES

# This environment variable selects the build. "pure" forces the Python sources, and "compiled"
# requires the extension. By default, the extension is used if it is available and up to date.
VARIABLE = "TASKQ_BUILD"
PURE = "pure"
COMPILED = "compiled"
# The command that builds the extension.
COMMAND = "taskq compile"

# The folder that contains the `taskq` and `cluster` packages.
ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
FOLDER = os.path.join(ROOT, "taskq", "compiled", "extension")
# This file in `FOLDER` has one line per compiled module, with its name and the hash of its source.
MANIFEST = "sources.txt"
# mypyc puts the code of a group of modules into one shared library. Each module also gets a small
# file of its own, which loads the code from that library.
GROUP = "taskq"
LIBRARY = f"{GROUP}__mypyc"


class Build(NamedTuple):
    """Says whether a process runs compiled code. If it does not, `reason` explains why."""

    is_compiled: bool
    reason: str = ""

    def __str__(self) -> str:
        return COMPILED if self.is_compiled else f"pure Python ({self.reason})"


class Unusable(Exception):
    """Raised when the extension cannot be used. The message gives the reason."""


def choose() -> Build:
    """Selects the build, and installs the import hook if the extension is to be used.

    Raises ImportError if `TASKQ_BUILD` is invalid, or if it requires an extension that is unusable.
    """
    wanted = wanted_build()
    if wanted == PURE:
        return Build(is_compiled=False, reason=f"{VARIABLE}={PURE}")
    try:
        modules = fresh_modules()
        load_library()
    except Unusable as error:
        if wanted == COMPILED:
            remedy = f"run `{COMMAND}` without the variable"
            raise ImportError(f"{VARIABLE}={COMPILED}, but taskq is {error}: {remedy}") from None
        return Build(is_compiled=False, reason=str(error))
    sys.meta_path.insert(0, _Finder(modules))
    return Build(is_compiled=True)


def wanted_build() -> str:
    """Returns the normalized value of `TASKQ_BUILD`. Raises ImportError if it is invalid."""
    wanted = os.environ.get(VARIABLE, "").strip().lower()
    if wanted not in ("", PURE, COMPILED):
        raise ImportError(f"{VARIABLE}: must be {PURE}, {COMPILED} or empty, not {wanted!r}")
    return wanted


def fresh_modules() -> set[str]:
    """Returns the names of the compiled modules.

    Raises Unusable if the extension is incomplete, out of date, or built for another Python
    version.
    """
    try:
        with open(os.path.join(FOLDER, MANIFEST), encoding="ascii") as manifest:
            hashes = dict(line.split() for line in manifest)
    except OSError, ValueError:
        raise Unusable("not compiled") from None
    # File names include the Python version, so files built for another version are not found.
    if not hashes or not all(os.path.exists(_file_of(name)) for name in (LIBRARY, *hashes)):
        raise Unusable("not compiled for this Python")
    if hashes.keys() != set(MODULES):
        raise Unusable("compiled for another version of taskq")
    for name, compiled_from in hashes.items():
        if hash_of(name) != compiled_from:
            raise Unusable(f"compiled before {source_of(name)} was changed")
    return set(hashes)


def source_of(module: str) -> str:
    """Returns the path of a module's source file, relative to `ROOT`."""
    return module.replace(".", "/") + ".py"


def hash_of(module: str) -> str:
    """Returns the hash of a module's source file, or "" if the file cannot be read."""
    try:
        with open(os.path.join(ROOT, source_of(module)), "rb") as source:
            return source_hash(source.read()).hex()
    except OSError:
        return ""


def _file_of(module: str) -> str:
    """Returns the path of a module's compiled file."""
    return os.path.join(FOLDER, *module.split(".")) + EXTENSION_SUFFIXES[0]


def load_library() -> None:
    """Loads the shared library. Raises Unusable if that fails.

    This runs before any compiled module is imported, while falling back to pure Python is still
    possible.
    """
    if LIBRARY in sys.modules:
        return
    spec = spec_from_file_location(LIBRARY, _file_of(LIBRARY))
    assert spec is not None
    assert spec.loader is not None
    try:
        library = module_from_spec(spec)
        spec.loader.exec_module(library)
    except ImportError as error:
        raise Unusable(f"compiled for another system: {error}") from None
    sys.modules[LIBRARY] = library


class _Finder:
    """An entry of `sys.meta_path` that finds the compiled modules."""

    def __init__(self, modules: Collection[str]) -> None:
        self._modules = modules

    def find_spec(self, name: str, path: object = None, target: object = None) -> ModuleSpec | None:
        return spec_from_file_location(name, _file_of(name)) if name in self._modules else None
