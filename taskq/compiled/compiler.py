"""Compiles the modules listed in `modules.py` into a C extension, using mypyc.

`installation.py` runs this module in a subprocess, in which mypy and setuptools are available.
"""

import os
import shutil
import sys
import tempfile
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import chdir
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

from taskq.compiled.choice import FOLDER, GROUP, MANIFEST, ROOT, hash_of, source_of
from taskq.compiled.modules import MODULES

if TYPE_CHECKING:
    from setuptools import Extension

# These options limit mypy to the compiled modules. Full type checking is not part of the build.
_MYPY_OPTIONS = (
    "--config-file=",
    "--ignore-missing-imports",
    "--no-site-packages",
    "--explicit-package-bases",
)
# The build runs in a temporary folder that has only the modules to compile. Each package there gets
# an `__init__.pyi` with this text, which makes mypy accept imports of the missing modules.
_ANY_NAME = "def __getattr__(name): ..."
# The path and contents of a stub that lets mypyc recognize the `mypyc_attr` decorator.
_HINTS_STUB = "taskq/primitives/hints.pyi"
_HINTS = "from mypy_extensions import mypyc_attr as mypyc_attr"
# The C compiler's optimization level. Level 3 would only slow the build, because the compiled code
# spends most of its time in the interpreter.
_OPTIMISATION = "2"
# The maximum number of parallel C compilers. Each needs a few hundred MiB of memory.
_JOB_COUNT_MAX = 4
# These options avoid indirection in calls within the library, and in calls to the interpreter.
_C_OPTIONS = ("-fvisibility=hidden", "-fno-plt") if sys.platform == "linux" else ()


def compile_installation() -> None:
    """Builds the extension, and replaces any existing one.

    Raises SystemExit if the sources do not compile, ImportError if a build package is missing, and
    OSError if a file operation fails.
    """
    folder = Path(FOLDER)
    # Hash the sources before copying them, so that a concurrent edit marks the extension as stale.
    manifest = "".join(f"{module} {hash_of(module)}\n" for module in MODULES)
    with tempfile.TemporaryDirectory(prefix="taskq-compile-") as work:
        for source in (*map(source_of, MODULES), _HINTS_STUB):
            Path(work, source).parent.mkdir(parents=True, exist_ok=True)
            for package in Path(source).parents[:-1]:  # The last parent is ".".
                Path(work, package, "__init__.pyi").write_text(_ANY_NAME)
        for source in map(source_of, MODULES):
            shutil.copyfile(Path(ROOT, source), Path(work, source))
        Path(work, _HINTS_STUB).write_text(_HINTS)
        with chdir(work):
            _compile("extension")
        # Remove the manifest first and write it last, so that a partial extension is never used.
        (folder / MANIFEST).unlink(missing_ok=True)
        shutil.rmtree(folder, ignore_errors=True)
        shutil.copytree(Path(work, "extension"), folder)
    unfinished = folder / f"{MANIFEST}.new"
    unfinished.write_text(manifest, "ascii")
    unfinished.replace(folder / MANIFEST)


def _compile(target: str) -> None:
    """Compiles the sources in the current folder, and writes the extension to `target`."""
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

    class ParallelBuild(build_ext):  # type: ignore[misc]  # setuptools is not typed
        """Compiles a library's C files in parallel. setuptools would compile them one by one."""

        def build_extensions(self) -> None:
            if "gcc" in os.path.basename(self.compiler.linker_so[0]):
                _optimise_at_linking(self.extensions)
            # Some Python builds add their own folder to the library search path. The extension
            # does not need it, and a wheel must not refer to a folder on the build machine.
            linker = self.compiler.linker_so
            linker[:] = [option for option in linker if not option.startswith("-Wl,-rpath,")]
            self.compiler.compile = partial(_compile_in_parallel, self.compiler.compile)
            super().build_extensions()

    jobs = f"--parallel={os.cpu_count() or 1}"
    arguments = ["--quiet", "build_ext", jobs, f"--build-lib={target}"]
    setup(
        name=GROUP,
        packages=[],
        ext_modules=extensions,
        script_args=arguments,
        cmdclass={"build_ext": ParallelBuild},
    )


def _optimise_at_linking(extensions: list[Extension]) -> None:
    """Enables link-time optimization, which inlines mypyc's helpers for lists and numbers.

    Inlining saves about a tenth of the time spent in `taskq.machine`. Call this function only for
    gcc, because other compilers need a special linker that may not be installed.
    """
    for extension in extensions:
        extension.extra_compile_args = [*extension.extra_compile_args, "-flto"]
        extension.extra_link_args = [*extension.extra_link_args, f"-flto={_job_count()}"]


def _job_count() -> int:
    return min(os.cpu_count() or 1, _JOB_COUNT_MAX)


def _compile_in_parallel(
    compile_: Callable[..., list[str]], sources: list[str], **options: Any
) -> list[str]:
    """Compiles C files in parallel, and returns the paths of the object files.

    The files that mypyc generated are combined into one file per job, so that each job parses the
    headers only once.
    """
    job_count = _job_count()
    # mypyc names its files `__native_*.c`. Sorting them by size, and dealing them out in turn,
    # gives each job a similar amount of work.
    generated = sorted((path for path in sources if "__native_" in path), key=os.path.getsize)
    files = [path for path in sources if path not in generated]
    for job in range(min(job_count, len(generated))):
        combined = f"part_{job}.c"
        includes = [f'#include "{path}"\n' for path in generated[job::job_count]]
        Path(combined).write_text("".join(includes))
        files.insert(0, combined)  # These large files should start first.
    with ThreadPoolExecutor(job_count) as threads:
        return list(threads.map(lambda file: compile_([file], **options)[0], files))
