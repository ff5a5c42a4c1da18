"""Makes the extension. `installation.py` runs this in a process that has what `tools.py` names."""

from __future__ import annotations

import os
import shutil
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir
from functools import partial
from pathlib import Path
from typing import Any

from taskq.compiled.choice import FOLDER, GROUP, MANIFEST, ROOT, hash_of, source_of
from taskq.compiled.modules import MODULES

# Types are checked elsewhere. Here mypy reads the compiled modules alone; see `modules.py`.
_MYPY_OPTIONS = (
    "--config-file=",
    "--ignore-missing-imports",
    "--no-site-packages",
    "--explicit-package-bases",
)
# The stub of each package: it may have modules that mypy does not see.
_ANY_NAME = "def __getattr__(name): ..."
# The stub of `taskq/primitives/hints.py`.
_HINTS_STUB = "taskq/primitives/hints.pyi"
_HINTS = "from mypy_extensions import mypyc_attr as mypyc_attr"
# Most time is spent in the interpreter's own functions, so level 3 only compiles longer.
_OPTIMISATION = "2"
# Compilers that run at once; each takes some hundred MiB.
_JOB_COUNT_MAX = 4
# Calls within the library, and into the interpreter, take no detour.
_C_OPTIONS = ("-fvisibility=hidden", "-fno-plt") if sys.platform == "linux" else ()


def compile_installation() -> None:
    """Replaces the extension by a new one. Raises SystemExit if the sources cannot be compiled,
    ImportError if a package is missing, and OSError."""
    folder = Path(FOLDER)
    # Before the sources are copied: an edit in between makes the extension stale.
    manifest = "".join(f"{module} {hash_of(module)}\n" for module in MODULES)
    with tempfile.TemporaryDirectory(prefix="taskq-compile-") as work:
        for source in (*map(source_of, MODULES), _HINTS_STUB):
            Path(work, source).parent.mkdir(parents=True, exist_ok=True)
            for package in Path(source).parents[:-1]:
                Path(work, package, "__init__.pyi").write_text(_ANY_NAME)
        for source in map(source_of, MODULES):
            shutil.copyfile(Path(ROOT, source), Path(work, source))
        Path(work, _HINTS_STUB).write_text(_HINTS)
        with chdir(work):
            _compile("extension")
        # The manifest goes first and comes last, so that half an extension is never used.
        (folder / MANIFEST).unlink(missing_ok=True)
        shutil.rmtree(folder, ignore_errors=True)
        shutil.copytree(Path(work, "extension"), folder)
    unfinished = folder / f"{MANIFEST}.new"
    unfinished.write_text(manifest, "ascii")
    unfinished.replace(folder / MANIFEST)


def _compile(target: str) -> None:
    from mypyc.build import mypycify
    from setuptools import setup
    from setuptools.command.build_ext import build_ext

    extensions = mypycify(
        [*_MYPY_OPTIONS, *map(source_of, MODULES)],
        opt_level=_OPTIMISATION,
        debug_level="0",
        group_name=GROUP,
        multi_file=True,
    )
    for extension in extensions:
        extension.extra_compile_args = [*extension.extra_compile_args, *_C_OPTIONS]

    class SideBySide(build_ext):  # type: ignore[misc]  # setuptools is not typed
        """setuptools compiles the files of one library one after the other."""

        def build_extensions(self) -> None:
            if "gcc" in os.path.basename(self.compiler.linker_so[0]):
                _optimise_at_linking(self.extensions)
            # Some Pythons add their own folder to the search path for libraries. The extension
            # needs none of those, and a wheel must not search a folder of the builder's machine.
            linker = self.compiler.linker_so
            linker[:] = [word for word in linker if not word.startswith("-Wl,-rpath,")]
            self.compiler.compile = partial(_side_by_side, self.compiler.compile)
            super().build_extensions()

    jobs = f"--parallel={os.cpu_count() or 1}"
    arguments = ["--quiet", "build_ext", jobs, f"--build-lib={target}"]
    setup(
        name=GROUP,
        packages=[],
        ext_modules=extensions,
        script_args=arguments,
        cmdclass={"build_ext": SideBySide},
    )


def _optimise_at_linking(extensions: list[Any]) -> None:
    """Then mypyc's small functions for lists and numbers are inlined, which saves a tenth of the
    state machine's time. Other compilers than gcc would need a linker that may not be there."""
    for extension in extensions:
        extension.extra_compile_args = [*extension.extra_compile_args, "-flto"]
        extension.extra_link_args = [*extension.extra_link_args, f"-flto={_job_count()}"]


def _job_count() -> int:
    return min(os.cpu_count() or 1, _JOB_COUNT_MAX)


def _side_by_side(compile_: Callable[..., list[str]], sources: list[str], **how: Any) -> list[str]:
    """One file for each processor includes the sources: then the headers are read only once."""
    count = _job_count()
    generated = sorted((one for one in sources if "__native_" in one), key=os.path.getsize)
    files = [one for one in sources if one not in generated]
    for number in range(min(count, len(generated))):
        files.insert(0, f"part_{number}.c")
        Path(files[0]).write_text(
            "".join(f'#include "{one}"\n' for one in generated[number::count])
        )
    with ThreadPoolExecutor(count) as threads:
        return list(threads.map(lambda file: compile_([file], **how)[0], files))
