"""Inspects an app's source files, so that the cluster can tell the app's releases apart.

During a deployment, old and new workers both declare their schedules. `periodic.py` adds the facts
from this module to each declaration: a hash of the code, the time of its last change, and the
modules that the worker has not imported.
"""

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

# A starting worker reads at most this many files, which takes about a second.
FILE_COUNT_MAX = 20_000
# The folders that contain installed packages.
_INSTALL_FOLDERS = ("site-packages", "dist-packages")
# The suffixes of importable files, such as ".py".
_SUFFIXES = tuple(all_suffixes())


class SourceTree:
    """The source code of the project that contains the imported `modules`.

    For the module `shop.tasks`, the tree includes the whole package `shop`. It also includes the
    modules and packages next to `shop`, unless `shop` is installed in `site-packages`. Processes
    that import different parts of a project therefore see the same tree.
    """

    def __init__(self, modules: Iterable[str]) -> None:
        self._modules = set(modules)
        # Maps a folder on the import path to the top-level packages of `modules` that it contains.
        self._roots: dict[str, set[str]] = {}
        for name in self._modules:
            file = getattr(sys.modules.get(name), "__file__", None)
            parts = real_name(name).split(".")
            if file and parts[0] != "taskq":
                path = Path(os.path.abspath(file))
                # Find the folder on the import path. For `shop.tasks`, it is two levels above
                # `shop/tasks.py`, or three levels above `shop/tasks/__init__.py`.
                depth = len(parts)
                if path.stem == "__init__":
                    depth += 1
                depth = min(depth, len(path.parents))
                root = str(path.parents[depth - 1])  # `parents[0]` is one level up.
                self._roots.setdefault(root, set()).add(parts[0])
        # Leave out the standard library.
        self._roots.pop(os.path.dirname(os.__file__), None)

    def fingerprint(self, salt: str) -> bytes:
        """Returns a hash of `salt` and of the files' relative paths and contents.

        The hash does not depend on the files' dates or on the location of the tree.
        """
        lines = []
        for root, file in islice(self._files(), FILE_COUNT_MAX):
            with suppress(OSError):
                status = os.stat(file)
                digest = _digest(file, (status.st_size, status.st_mtime_ns, status.st_ctime_ns))
                lines.append(os.fsencode(file.removeprefix(root)) + b"\0" + digest)
        return hashlib.sha256(b"".join([salt.encode(), *sorted(lines)])).digest()

    def _files(self) -> Iterator[tuple[str, str]]:
        """Yields `(root, path)` for each source file of the tree."""
        for root, packages in sorted(self._roots.items()):
            if os.path.isfile(root):  # a zip archive
                yield root, root
            for name in _entries(root):
                path = os.path.join(root, name)
                is_own = name.partition(".")[0] in packages
                if not is_own and root.endswith(_INSTALL_FOLDERS):
                    continue
                if os.path.isfile(path):
                    # `name in packages` matches a main script that has no suffix.
                    if name.endswith(_SUFFIXES) or name in packages:
                        yield root, path
                elif is_own or os.path.isfile(os.path.join(path, "__init__.py")):
                    yield from ((root, file) for file in _files_below(path))

    def unloaded(self) -> list[str]:
        """Returns the modules that might define schedules that this process has not seen.

        These are the project's modules that were not imported, and all installed packages outside
        the tree. Returns ["*"] if there are too many. See `DeclareRelease` for how they are used.
        """
        project_packages: set[str] = set()
        for root, packages in self._roots.items():
            project_packages |= packages
            if not root.endswith(_INSTALL_FOLDERS):
                project_packages |= _modules_in(root)
        importable: set[str] = set()
        for folder in {*sys.path, *self._roots}:
            importable |= _modules_in(folder)
        importable -= sys.stdlib_module_names
        imported = {main_name()}
        for name, module in sys.modules.copy().items():
            if name.partition(".")[0] not in project_packages:
                continue
            imported.add(name)
            package_folders = getattr(module, "__dict__", {}).get("__path__") or ()
            for folder in package_folders:
                importable.update(f"{name}.{submodule}" for submodule in _modules_in(folder))
        unloaded = importable - imported
        names = sorted(name for name in unloaded if len(name.encode()) <= MODULE_NAME_SIZE_MAX)
        return names if len(names) <= MODULE_COUNT_MAX else ["*"]

    def written_wall_ms(self) -> int:
        """Returns the time of the last change to the imported code, in Unix milliseconds.

        All imported files of the modules' packages count. That includes files without schedules,
        because the latest change may have removed a file's only schedule.
        """
        packages = {name.partition(".")[0] for name in self._modules} - {"taskq"}
        latest_ms = 0
        for name, module in sys.modules.copy().items():
            if name.partition(".")[0] in packages:
                file = getattr(module, "__file__", None)
                if file and os.path.isfile(file):
                    latest_ms = max(latest_ms, int(os.path.getmtime(file) * 1000))
        return latest_ms


def real_name(module: str) -> str:
    """Returns a module's importable name. This differs from `module` only for `__main__`."""
    if module == "__main__":
        return main_name() or module
    return module


def _entries(folder: str) -> list[str]:
    """Returns the sorted names in a folder, or an empty list if it cannot be read."""
    try:
        return sorted(name for name in os.listdir(folder or ".") if name != "__pycache__")
    except OSError:
        return []


def _files_below(package: str) -> Iterator[str]:
    """Yields the paths of all importable files in a package's folder, recursively."""
    for folder, subfolders, names in os.walk(package):
        # Descend only into folders that could be packages.
        candidates = set(subfolders) - {"__pycache__", "node_modules"}
        subfolders[:] = sorted(name for name in candidates if name.isidentifier())
        paths = (os.path.join(folder, name) for name in sorted(names) if name.endswith(_SUFFIXES))
        yield from filter(os.path.isfile, paths)


def _modules_in(folder: str) -> set[str]:
    """Returns the names of the modules and packages directly in a folder or zip archive.

    Any folder that is not empty counts as a package, because packages need no `__init__.py`.
    """
    if not os.path.isdir(folder or "."):
        return {module.name for module in pkgutil.iter_modules([folder])}
    names = set()
    for name in _entries(folder):
        if name.endswith(_SUFFIXES):
            names.add(name.partition(".")[0])
        elif "." not in name and _entries(os.path.join(folder, name)):
            names.add(name)
    return {name for name in names - {"__init__", ""} if name.isprintable()}


@lru_cache(maxsize=FILE_COUNT_MAX)
def _digest(file: str, _stamp: tuple[int, ...]) -> bytes:
    """Returns a file's SHA-256. `_stamp` only serves to bypass the cache when the file changes."""
    with open(file, "rb") as stream:
        return hashlib.file_digest(stream, "sha256").digest()
