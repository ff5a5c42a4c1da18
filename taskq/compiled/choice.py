"""Chooses between the extension and the sources, once in each process.

The extension lies in a folder of its own, where Python never looks by itself. It is used only if
each source that it was made from is unchanged. So it never hides an edit.
"""

from __future__ import annotations

import os
import sys
from collections.abc import Collection
from importlib.machinery import EXTENSION_SUFFIXES, ModuleSpec
from importlib.util import module_from_spec, source_hash, spec_from_file_location
from typing import NamedTuple

from taskq.compiled.modules import MODULES

# "pure": use the sources. "compiled": use the extension, or fail. Empty: use it if it fits.
VARIABLE = "TASKQ_BUILD"
PURE, COMPILED = "pure", "compiled"
# What makes the extension.
COMMAND = "taskq compile"

# The folder that holds the packages.
ROOT = os.path.dirname(os.path.dirname(os.path.dirname(os.path.abspath(__file__))))
FOLDER = os.path.join(ROOT, "taskq", "compiled", "extension")
# A line for each compiled module: its name, and the hash of its source.
MANIFEST = "sources.txt"
# mypyc puts all code into the library of a group. The file of a module only points there.
GROUP = "taskq"
LIBRARY = f"{GROUP}__mypyc"


class Build(NamedTuple):
    """What a process runs. `reason`: why it is not the extension."""

    is_compiled: bool
    reason: str = ""

    def __str__(self) -> str:
        return COMPILED if self.is_compiled else f"pure Python ({self.reason})"


class Unusable(Exception):
    """The extension cannot be used; the text says why."""


def choose() -> Build:
    """Makes imports find the extension, if it is wanted and fits. Raises ImportError if
    `TASKQ_BUILD` is invalid, or demands an extension that cannot be used."""
    wanted = wanted_build()
    if wanted == PURE:
        return Build(False, f"{VARIABLE}={PURE}")
    try:
        modules = fresh_modules()
        load_library()
    except Unusable as error:
        if wanted == COMPILED:
            remedy = f"run `{COMMAND}` without the variable"
            raise ImportError(f"{VARIABLE}={COMPILED}, but taskq is {error}: {remedy}") from None
        return Build(False, str(error))
    sys.meta_path.insert(0, _Finder(modules))
    return Build(True)


def wanted_build() -> str:
    """The value of `TASKQ_BUILD`. Raises ImportError."""
    wanted = os.environ.get(VARIABLE, "").strip().lower()
    if wanted not in ("", PURE, COMPILED):
        raise ImportError(f"{VARIABLE}: must be {PURE}, {COMPILED} or empty, not {wanted!r}")
    return wanted


def fresh_modules() -> set[str]:
    """The modules of the extension. Raises Unusable unless it is whole, and was made by this Python
    from the present sources."""
    try:
        with open(os.path.join(FOLDER, MANIFEST), encoding="ascii") as manifest:
            hashes = dict(line.split() for line in manifest)
    except (OSError, ValueError):
        raise Unusable("not compiled") from None
    if not hashes or not all(os.path.exists(_file_of(name)) for name in (LIBRARY, *hashes)):
        raise Unusable("not compiled for this Python")
    if hashes.keys() != set(MODULES):
        raise Unusable("compiled for another version of taskq")
    for name, compiled_from in hashes.items():
        if hash_of(name) != compiled_from:
            raise Unusable(f"compiled before {source_of(name)} was changed")
    return set(hashes)


def source_of(module: str) -> str:
    """The path of a module's source below `ROOT`."""
    return module.replace(".", "/") + ".py"


def hash_of(module: str) -> str:
    """The hash of a module's source; empty if it cannot be read."""
    try:
        with open(os.path.join(ROOT, source_of(module)), "rb") as source:
            return source_hash(source.read()).hex()
    except OSError:
        return ""


def _file_of(module: str) -> str:
    return os.path.join(FOLDER, *module.split(".")) + EXTENSION_SUFFIXES[0]


def load_library() -> None:
    """Raises Unusable. Called before any module needs it: until then the sources can still take
    its place."""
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
