"""Finds the tools that build the C extension: a C compiler, Python's headers, mypy and setuptools.

Missing Python packages are installed into a temporary folder, so the program's environment is not
modified. This also works in environments without pip, such as those that uv creates.
"""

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

# The build is tested only with these versions. They are copied from `constraints.txt`, because
# that file is not installed with taskq.
PACKAGES = {"mypy": "2.5.0", "setuptools": "84.2.1"}
# How many of a failed command's last output lines appear in the error message.
_SHOWN_LINE_COUNT = 15


class CannotCompile(Exception):
    """Raised when the extension cannot be built. The message gives the reason and a remedy."""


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
    """Makes `PACKAGES` available, and returns the folders to prepend to `sys.path`.

    If the environment lacks the right versions, they are installed under the folder `work`. Raises
    CannotCompile if the installation fails.
    """
    if all(_version(name) == version for name, version in PACKAGES.items()):
        return []
    wanted = [f"{name}=={version}" for name, version in PACKAGES.items()]
    target = str(work / "packages")
    failures = []
    for name, install in _installers(work):
        try:
            run([*install, "--target", target, *wanted], work)
        except CannotCompile as error:
            failures.append(f"\n{name}: {error}")
        else:
            return [target]
    details = "".join(failures) or " None of pip, uv and the module ensurepip is available."
    raise CannotCompile(
        f"{' and '.join(wanted)} could not be installed. Install them into this environment, and"
        f" try again.{details}"
    )


def run(command: list[str], folder: Path, **variables: str) -> None:
    """Runs a command in `folder`, with extra environment `variables`, and captures its output.

    If the command fails, this raises CannotCompile with the last lines of the output.
    """
    process = subprocess.run(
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
    if process.returncode != 0:
        lines = process.stdout.splitlines()[-_SHOWN_LINE_COUNT:]
        raise CannotCompile("\n    ".join([f"exit code {process.returncode}", *lines]))


def _version(name: str) -> str:
    try:
        return metadata.version(name)
    except metadata.PackageNotFoundError:
        return ""


def _installers(work: Path) -> Iterator[tuple[str, list[str]]]:
    """Yields the name and the install command of each available package installer."""
    pip = ["-P", "-m", "pip", "install", "--no-input", "--no-compile", "--no-user"]
    has_pip = find_spec("pip") is not None
    if has_pip:
        yield "pip", [sys.executable, *pip]
    uv = os.environ.get("UV") or shutil.which("uv")  # `uv run` sets the variable `UV`.
    if uv:
        yield "uv", [uv, "pip", "install", "--python", sys.executable]
    if not has_pip and find_spec("ensurepip") is not None:
        # A new virtual environment comes with its own pip.
        run([sys.executable, "-P", "-m", "venv", str(work / "pip")], work)
        scripts = "Scripts" if sys.platform == "win32" else "bin"
        yield "pip", [str(work / "pip" / scripts / "python"), *pip]
