"""Runs the programs that a release needs, and says why one failed or is missing."""

import os
import platform
import shlex
import shutil
import subprocess
import sys
from pathlib import Path

import click

from deploy.release.versions import PLYVEL_PYTHON, pythons_of
from taskq.compiled.tools import CannotCompile, check_system

# The system's libraries that go into the wheel of plyvel.
BUNDLED_LIBRARIES = ("leveldb", "snappy")
_SHOWN_LINE_COUNT = 25
# These would let a program see the work tree, the caller's cluster, environment or build.
_OUR_VARIABLES = ("TASKQ", "PYTHON", "VIRTUAL_ENV", "CONDA_PREFIX")


class ReleaseFailed(click.ClickException):
    """A check or a build has failed; the text says what to do."""


def run(*words: str | Path, folder: Path, stdin: str = "", **variables: str) -> str:
    """Runs a command in `folder`, and returns its standard output. Raises ReleaseFailed."""
    kept = {name: text for name, text in os.environ.items() if not name.startswith(_OUR_VARIABLES)}
    command = [str(word) for word in words]
    done = subprocess.run(
        command,
        cwd=folder,
        env=kept | variables,
        input=stdin,
        capture_output=True,
        text=True,
        errors="replace",
        check=False,
    )
    if done.returncode != 0:
        lines = [*done.stdout.splitlines(), *done.stderr.splitlines()][-_SHOWN_LINE_COUNT:]
        title = f"`{shlex.join(command)}` ended with exit code {done.returncode}:"
        raise ReleaseFailed("\n    ".join([title, *lines]))
    return done.stdout


def interpreter(root: Path, version: str) -> str:
    """The path of that version of Python, which is fetched if necessary. Raises ReleaseFailed."""
    return run("sh", ".ci/python", version, folder=root).strip()


def interpreters(root: Path) -> list[str]:
    """The path of each Python that gets a compiled wheel. Raises ReleaseFailed."""
    return [interpreter(root, version) for version in pythons_of(root)]


def lack_of_compiler(root: Path) -> str:
    """Why not all compiled wheels can be built; empty if they can."""
    if (sys.platform, platform.machine()) != ("linux", "x86_64"):
        return "it needs Linux on x86-64. The release workflow builds the wheels of other platforms"
    try:
        check_system()
        interpreters(root)
    except (CannotCompile, ReleaseFailed) as error:
        return str(error)
    return ""


def licence_of(library: str) -> Path | None:
    """The file in which Debian and Ubuntu keep the licence of a library such as "leveldb"."""
    return min(Path("/usr/share/doc").glob(f"lib{library}[0-9]*/copyright"), default=None)


def lack_of_leveldb(root: Path) -> str:
    """Why no wheel of plyvel can be built; empty if one can."""
    has_headers = Path("/usr/include/leveldb/db.h").exists()
    if not (has_headers and shutil.which("g++") and all(map(licence_of, BUNDLED_LIBRARIES))):
        return "it needs Debian or Ubuntu. As root there: apt-get install g++ libleveldb-dev"
    try:
        interpreter(root, PLYVEL_PYTHON)
    except ReleaseFailed as error:
        return str(error)
    return ""


def lack_of_docker() -> str:
    """Why no image can be built; empty if one can."""
    if shutil.which("docker") is None:
        return "`docker` is not on PATH. As root on Debian, chaos/docker-engine.sh installs it"
    if subprocess.run(["docker", "info"], capture_output=True, check=False).returncode != 0:
        return "no Docker engine answers. As root on Debian, chaos/docker-engine.sh starts one"
    return ""


def lack_of_helm() -> str:
    """Why no chart can be packaged; empty if one can."""
    return "" if shutil.which("helm") else "`helm` is not on PATH. Install Helm 3 or later"
