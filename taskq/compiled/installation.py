"""Compiles this installation in place: `taskq compile`. No wheel is built, so it does not matter
where the installation came from, or what an installer has in its cache."""

from __future__ import annotations

import csv
import os
import sys
import tempfile
from pathlib import Path

from taskq.compiled.choice import FOLDER, ROOT, VARIABLE, Unusable, fresh_modules, load_library
from taskq.compiled.tools import CannotCompile, check_system, packages_in, run

_COMPILE = "from taskq.compiled.compiler import compile_installation; compile_installation()"


def is_compiled() -> bool:
    """Whether a process can use the extension, whatever `TASKQ_BUILD` says."""
    try:
        fresh_modules()
        load_library()
    except Unusable:
        return False
    return True


def compile_in_place() -> None:
    """Makes the extension for the installed sources. Raises CannotCompile."""
    package = Path(FOLDER).parent
    if not os.access(package, os.W_OK):
        raise CannotCompile(f"{package} is not writable. Run this as the user who installed taskq")
    check_system()
    try:
        with tempfile.TemporaryDirectory(prefix="taskq-tools-") as work:
            path = [*packages_in(Path(work)), *map(os.path.abspath, sys.path), ROOT]
            # Without `site`, which would load parts of the environment's own setuptools.
            command = [sys.executable, "-S", "-P", "-c", _COMPILE]
            run(command, Path(work), PYTHONPATH=os.pathsep.join(path), **{VARIABLE: "pure"})
        _record()
    except OSError as error:
        raise CannotCompile(str(error)) from error


def _record() -> None:
    """Adds the extension to the installer's list of files, so that an upgrade or an uninstall
    removes it. A clone has no such list beside its packages."""
    prefix = f"{Path(FOLDER).relative_to(ROOT).as_posix()}/"
    files = sorted(one for one in Path(FOLDER).rglob("*") if one.is_file())
    for record in Path(ROOT).glob("taskq_cluster-*.dist-info/RECORD"):
        with record.open(encoding="utf-8", newline="") as old:
            rows = [row for row in csv.reader(old) if row and not row[0].startswith(prefix)]
        rows += [[one.relative_to(ROOT).as_posix(), "", ""] for one in files]
        # Replaced, not changed: it may be a hard link into an installer's cache.
        unfinished = record.with_suffix(".new")
        with unfinished.open("w", encoding="utf-8", newline="") as new:
            csv.writer(new).writerows(rows)
        unfinished.replace(record)
