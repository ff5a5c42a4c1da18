"""Implements `taskq compile`, which builds the C extension next to the installed sources.

No wheel is built. The result therefore does not depend on how taskq was installed, or on an
installer's cache.
"""

import csv
import os
import sys
import tempfile
from pathlib import Path

from taskq.compiled.choice import FOLDER, ROOT, VARIABLE, Unusable, fresh_modules, load_library
from taskq.compiled.tools import CannotCompile, check_system, packages_in, run

_COMPILE = "from taskq.compiled.compiler import compile_installation; compile_installation()"


def is_compiled() -> bool:
    """Returns whether a usable extension exists, regardless of the `TASKQ_BUILD` variable."""
    try:
        fresh_modules()
        load_library()
    except Unusable:
        return False
    return True


def compile_in_place() -> None:
    """Builds the extension for the installed sources. Raises CannotCompile if that fails."""
    package = Path(FOLDER).parent
    if not os.access(package, os.W_OK):
        raise CannotCompile(f"{package} is not writable. Run this as the user who installed taskq")
    check_system()
    try:
        with tempfile.TemporaryDirectory(prefix="taskq-tools-") as work:
            # `packages_in` installs the required mypy and setuptools into `work` if necessary.
            tool_folders = packages_in(Path(work))
            path = [*tool_folders, *map(os.path.abspath, sys.path), ROOT]
            # `-S` skips the `site` module, which could load parts of another setuptools version.
            command = [sys.executable, "-S", "-P", "-c", _COMPILE]
            run(command, Path(work), PYTHONPATH=os.pathsep.join(path), **{VARIABLE: "pure"})
        _register_files()
    except OSError as error:
        raise CannotCompile(str(error)) from error


def _register_files() -> None:
    """Adds the extension to the package's RECORD file, so that an upgrade or uninstall removes it.

    This does nothing in a source checkout, which has no RECORD file.
    """
    prefix = f"{Path(FOLDER).relative_to(ROOT).as_posix()}/"
    files = sorted(path for path in Path(FOLDER).rglob("*") if path.is_file())
    for record in Path(ROOT).glob("taskq_cluster-*.dist-info/RECORD"):
        with record.open(encoding="utf-8", newline="") as old:
            rows = [row for row in csv.reader(old) if row and not row[0].startswith(prefix)]
        # A row has a file's path, hash and size. The hash and size are optional.
        rows += [[path.relative_to(ROOT).as_posix(), "", ""] for path in files]
        # Replace the file instead of editing it. It may be a hard link into an installer's cache.
        unfinished = record.with_suffix(".new")
        with unfinished.open("w", encoding="utf-8", newline="") as new:
            csv.writer(new).writerows(rows)
        unfinished.replace(record)
