"""What compiling needs: a C compiler, the headers of Python, and two packages.

The packages are installed into a temporary folder, so the environment of the program stays as it
is. That also works in an environment without pip, as uv makes them.
"""

from __future__ import annotations

import os
import shlex
import shutil
import subprocess
import sys
import sysconfig
from collections.abc import Iterator
from importlib import metadata
from importlib.util import find_spec
from pathlib import Path

# The compiled build is tested with these versions, and no others. They are those of
# `constraints.txt`, which an installation does not have.
PACKAGES = {"mypy": "2.4.1", "setuptools": "84.2.1"}
_SHOWN_LINE_COUNT = 15


class CannotCompile(Exception):
    """The text says why, and what to do."""


def check_system() -> None:
    """Raises CannotCompile if the C compiler or the headers of Python are missing."""
    missing = []
    compiler = shlex.split(os.environ.get("CC") or sysconfig.get_config_var("CC") or "")
    if compiler and shutil.which(compiler[0]) is None:
        missing.append(f"a C compiler ({compiler[0]}; set CC to use another one)")
    if not Path(sysconfig.get_path("include"), "Python.h").exists():
        missing.append(f"the headers of Python {sysconfig.get_python_version()}")
    if missing:
        raise CannotCompile(
            f"it needs {' and '.join(missing)}. On Debian and Ubuntu, install gcc, libc6-dev and"
            " python3-dev; on Fedora, gcc and python3-devel. Or install a compiled wheel of taskq"
        )


def packages_in(work: Path) -> list[str]:
    """Folders to put before `sys.path`, so that it has `PACKAGES`. If this environment lacks them,
    they are installed below `work`. Raises CannotCompile."""
    if all(_version(name) == version for name, version in PACKAGES.items()):
        return []
    wanted = [f"{name}=={version}" for name, version in PACKAGES.items()]
    target, failures = str(work / "packages"), []
    for name, install in _installers(work):
        try:
            run([*install, "--target", target, *wanted], work)
        except CannotCompile as error:
            failures.append(f"\n{name}: {error}")
        else:
            return [target]
    why = "".join(failures) or " None of pip, uv and the module ensurepip is available."
    raise CannotCompile(
        f"{' and '.join(wanted)} could not be installed. Install them into this environment, and"
        f" try again.{why}"
    )


def run(command: list[str], folder: Path, **variables: str) -> None:
    """Runs a command quietly. Raises CannotCompile with its last lines if it fails."""
    done = subprocess.run(
        command,
        cwd=folder,
        env=os.environ | variables,
        stdin=subprocess.DEVNULL,
        stdout=subprocess.PIPE,
        stderr=subprocess.STDOUT,
        text=True,
        errors="replace",
        check=False,
    )
    if done.returncode != 0:
        lines = done.stdout.splitlines()[-_SHOWN_LINE_COUNT:]
        raise CannotCompile("\n    ".join([f"exit code {done.returncode}", *lines]))


def _version(name: str) -> str:
    try:
        return metadata.version(name)
    except metadata.PackageNotFoundError:
        return ""


def _installers(work: Path) -> Iterator[tuple[str, list[str]]]:
    """The name and the command of each installer that is at hand."""
    pip = ["-P", "-m", "pip", "install", "--no-input", "--no-compile", "--no-user"]
    has_pip = find_spec("pip") is not None
    if has_pip:
        yield "pip", [sys.executable, *pip]
    if uv := os.environ.get("UV") or shutil.which("uv"):  # `uv run` sets the variable
        yield "uv", [uv, "pip", "install", "--python", sys.executable]
    if not has_pip and find_spec("ensurepip") is not None:
        run([sys.executable, "-P", "-m", "venv", str(work / "pip")], work)
        scripts = "Scripts" if sys.platform == "win32" else "bin"
        yield "pip", [str(work / "pip" / scripts / "python"), *pip]
