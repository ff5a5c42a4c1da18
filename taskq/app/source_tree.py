"""Looks at the source files of an app, so that the cluster can tell its releases apart."""

from __future__ import annotations

import hashlib
import os
import pkgutil
import sys
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import lru_cache
from importlib.machinery import all_suffixes
from itertools import islice
from pathlib import Path

from taskq.functions.main_module import main_name
from taskq.messages.schedules import MODULE_COUNT_MAX, MODULE_NAME_SIZE_MAX

# Files that are read at a worker's start, at most: about a second.
FILE_COUNT_MAX = 20_000
_INSTALLED = ("site-packages", "dist-packages")
_SUFFIXES = tuple(all_suffixes())


class SourceTree:
    """The code around some imported modules: their top-level packages, and the modules and packages
    beside these unless they are installed. So it is the same whichever of them a process imports.
    """

    def __init__(self, modules: Iterable[str]) -> None:
        self._modules = set(modules)
        # A folder of the import path -> the top-level packages of the modules in it.
        self._roots: dict[str, set[str]] = {}
        for name in self._modules:
            file = getattr(sys.modules.get(name), "__file__", None)
            parts = real_name(name).split(".")
            if file and parts[0] != "taskq":
                path = Path(os.path.abspath(file))
                depth = min(len(parts) + (path.stem == "__init__"), len(path.parents))
                self._roots.setdefault(str(path.parents[depth - 1]), set()).add(parts[0])
        self._roots.pop(os.path.dirname(os.__file__), None)

    def fingerprint(self, salt: str) -> bytes:
        """A hash of `salt` and of the names and contents of the files. Their dates, and the place
        of the tree, do not count."""
        lines = []
        for root, file in islice(self._files(), FILE_COUNT_MAX):
            with suppress(OSError):
                found = os.stat(file)
                digest = _digest(file, (found.st_size, found.st_mtime_ns, found.st_ctime_ns))
                lines.append(os.fsencode(file.removeprefix(root)) + b"\0" + digest)
        return hashlib.sha256(b"".join([salt.encode(), *sorted(lines)])).digest()

    def _files(self) -> Iterator[tuple[str, str]]:
        for root, packages in sorted(self._roots.items()):
            if os.path.isfile(root):  # a zip archive
                yield root, root
            for name in _entries(root):
                path, is_own = os.path.join(root, name), name.partition(".")[0] in packages
                if not is_own and root.endswith(_INSTALLED):
                    continue
                if os.path.isfile(path):
                    if name.endswith(_SUFFIXES) or name in packages:
                        yield root, path
                elif is_own or os.path.isfile(os.path.join(path, "__init__.py")):
                    yield from ((root, file) for file in _files_below(path))

    def unloaded(self) -> list[str]:
        """What may hold schedules that this process has not seen: modules and packages that it has
        not imported, and installed packages of which it has no task. See `DeclareRelease`."""
        own = {name for packages in self._roots.values() for name in packages}
        for root in self._roots:
            if not root.endswith(_INSTALLED):
                own.update(_modules_in(root))
        found = {name for folder in {*sys.path, *self._roots} for name in _modules_in(folder)}
        found -= sys.stdlib_module_names
        loaded = sys.modules.copy()
        for name, module in loaded.items():
            if name.partition(".")[0] in own:
                folders = getattr(module, "__dict__", {}).get("__path__") or ()
                found.update(f"{name}.{one}" for folder in folders for one in _modules_in(folder))
        found -= {name for name in loaded if name.partition(".")[0] in own} | {main_name()}
        names = sorted(name for name in found if len(name.encode()) <= MODULE_NAME_SIZE_MAX)
        return names if len(names) <= MODULE_COUNT_MAX else ["*"]

    def written_wall_ms(self) -> int:
        """When an imported file of the modules' packages was last changed. Taking out a schedule
        may change only a file that has none."""
        packages = {name.partition(".")[0] for name in self._modules} - {"taskq"}
        loaded = (one for name, one in sys.modules.copy().items() if name.split(".")[0] in packages)
        files = filter(os.path.isfile, (getattr(one, "__file__", None) or "" for one in loaded))
        return max([0, *(int(os.path.getmtime(file) * 1000) for file in files)])


def real_name(module: str) -> str:
    """The name by which others import a module."""
    return (main_name() if module == "__main__" else None) or module


def _entries(folder: str) -> list[str]:
    try:
        return sorted(name for name in os.listdir(folder or ".") if name != "__pycache__")
    except OSError:
        return []


def _files_below(package: str) -> Iterator[str]:
    for folder, inner, names in os.walk(package):
        inner[:] = sorted(filter(str.isidentifier, {*inner} - {"__pycache__", "node_modules"}))
        paths = (os.path.join(folder, name) for name in sorted(names) if name.endswith(_SUFFIXES))
        yield from filter(os.path.isfile, paths)


def _modules_in(folder: str) -> set[str]:
    """Any folder with something in it counts, because a package needs no `__init__.py`."""
    if not os.path.isdir(folder or "."):
        return {one.name for one in pkgutil.iter_modules([folder])}
    names = {
        name.partition(".")[0]
        for name in _entries(folder)
        if name.endswith(_SUFFIXES) or ("." not in name and _entries(os.path.join(folder, name)))
    }
    return {name for name in names - {"__init__", ""} if name.isprintable()}


@lru_cache(maxsize=FILE_COUNT_MAX)
def _digest(file: str, _stamp: tuple[int, ...]) -> bytes:
    with open(file, "rb") as stream:
        return hashlib.file_digest(stream, "sha256").digest()
