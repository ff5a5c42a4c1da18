"""Builds the packages once per test run, and provides an environment with only the base install.

Nothing is downloaded. The build uses the current environment's backend, and the dependencies are
copied from that environment.
"""

import fcntl
import os
import shutil
import subprocess
import sys
import venv
from collections.abc import Callable
from importlib.metadata import Distribution, distribution
from pathlib import Path
from typing import NamedTuple

import pytest
from packaging.requirements import Requirement

ROOT = Path(__file__).parents[3]
NAME = "taskq-cluster"


class Packages(NamedTuple):
    """The files that `hatchling build` creates."""

    wheel: Path
    sdist: Path


class Environment(NamedTuple):
    """An interpreter with only the base install, and a user's working folder."""

    python: Path
    folder: Path

    def run(
        self, *command: str, code: int = 0, **variables: str
    ) -> subprocess.CompletedProcess[str]:
        """Runs a script of the environment, or its `python`, in the working folder."""
        result = subprocess.run(
            [str(self.python.parent / command[0]), *command[1:]],
            cwd=self.folder,
            env=self.variables | variables,
            capture_output=True,
            text=True,
            timeout=40,
        )
        assert result.returncode == code, f"{result.returncode}\n{result.stdout}\n{result.stderr}"
        return result

    @property
    def variables(self) -> dict[str, str]:
        """The environment variables, without those that configure Python or taskq."""
        prefixes = ("TASKQ", "PYTHON", "COV_")
        return {name: value for name, value in os.environ.items() if not name.startswith(prefixes)}


@pytest.fixture(scope="session")
def once(tmp_path_factory: pytest.TempPathFactory, worker_id: str) -> Callable[..., Path]:
    """Provides a function that fills a named folder only once, even with several pytest workers."""
    base = tmp_path_factory.getbasetemp()
    shared = base if worker_id == "master" else base.parent

    def make(name: str, fill: Callable[[Path], None]) -> Path:
        folder = shared / f"packaging-{name}"
        with (shared / f"packaging-{name}.lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not folder.exists():
                fill(folder)
        return folder

    return make


@pytest.fixture(scope="session")
def packages(once: Callable[..., Path]) -> Packages:
    """Builds the wheel and the sdist from the current sources."""

    def build(folder: Path) -> None:
        partial_folder = folder.with_suffix(".part")
        command = [sys.executable, "-m", "hatchling", "build", "-d", str(partial_folder)]
        variables = os.environ | {"TASKQ_BUILD": "pure"}
        result = subprocess.run(command, cwd=ROOT, env=variables, capture_output=True, text=True)
        assert result.returncode == 0, result.stdout + result.stderr
        partial_folder.rename(folder)

    folder = once("dist", build)
    (wheel,) = folder.glob("*.whl")
    (sdist,) = folder.glob("*.tar.gz")
    return Packages(wheel, sdist)


@pytest.fixture(scope="session")
def base_install(once: Callable[..., Path], packages: Packages) -> Path:
    """Provides the `python` of an environment with only the wheel and its base dependencies."""

    def make(folder: Path) -> None:
        # Scripts contain the path of their environment, so it is created in its final place.
        venv.create(folder, with_pip=False, symlinks=True)
        python = folder / "bin" / "python"
        (site,) = folder.glob("lib/python*/site-packages")
        for name in needed(NAME):
            copy(distribution(name), site)
        pip = [sys.executable, "-m", "pip", "--python", str(python), "install", "--quiet"]
        options = ["--no-deps", "--no-index", "--disable-pip-version-check"]
        result = subprocess.run(
            [*pip, *options, str(packages.wheel)], capture_output=True, text=True
        )
        if result.returncode != 0:
            shutil.rmtree(folder)
        assert result.returncode == 0, result.stderr

    return once("base", make) / "bin" / "python"


def needed(name: str) -> set[str]:
    """Returns the direct and indirect dependencies of a distribution, without extras."""
    names: set[str] = set()
    unvisited = [name]
    while unvisited:
        for line in distribution(unvisited.pop()).requires or []:
            requirement = Requirement(line)
            applies = requirement.marker is None or requirement.marker.evaluate({"extra": ""})
            if applies and requirement.name not in names:
                names.add(requirement.name)
                unvisited.append(requirement.name)
    return names


def copy(installed: Distribution, site: Path) -> None:
    """Copies an installed distribution to the folder `site`, except for its scripts."""
    for file in installed.files or []:
        if file.parts[0] != ".." and "__pycache__" not in file.parts:
            target = site / file
            target.parent.mkdir(parents=True, exist_ok=True)
            shutil.copy(str(installed.locate_file(file)), target)


@pytest.fixture
def base(base_install: Path, tmp_path: Path) -> Environment:
    """Provides the base install, in a working folder that has decoy modules.

    They have the names of modules that taskq uses. A program exits if it imports one of them, which
    shows that it has put the working folder first on its path.
    """
    for name in ("cluster.py", "taskq.py", "queue.py", "click.py"):
        (tmp_path / name).write_text("raise SystemExit('a module of the user was imported')\n")
    return Environment(base_install, tmp_path)
