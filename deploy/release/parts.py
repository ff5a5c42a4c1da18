"""Builds and checks each file of a release. All are made from the sdist, which proves it whole."""

import gzip
import json
import os
import platform
import re
import shutil
import subprocess
import sys
import tempfile
import time
import zipfile
from collections.abc import Iterator
from pathlib import Path

import click

from deploy.release.programs import (
    BUNDLED_LIBRARIES,
    ReleaseFailed,
    interpreter,
    interpreters,
    licence_of,
    run,
)
from deploy.release.versions import CHART, PLYVEL_PYTHON

TRIAL = Path(__file__).with_name("trial.py")
# The development environment, whose tools have the versions of constraints.txt.
_TOOLS = Path(sys.executable).parent
_UV = str(_TOOLS / "uv")
_BUILD = (_UV, "build", "--build-constraints", "constraints.txt")
# auditwheel refuses a wheel that needs a newer glibc, whichever this machine has.
_MANYLINUX = f"manylinux_2_17_{platform.machine()}"
_TWINE = (sys.executable, "-P", "-m", "twine", "check", "--strict")


class Parts:
    """The files of `version` of the sources at `root`. `work` is an empty folder outside of them.

    Each public method yields the files that it makes in `work`, and raises ReleaseFailed.
    `sdist` comes first, and `pure` before `compiled`, whose wheels installers would prefer.
    """

    def __init__(self, root: Path, version: str, work: Path) -> None:
        self._root, self._version, self._work = root, version, work
        self._name = f"taskq_cluster-{version}"
        self._sdist = work / f"{self._name}.tar.gz"

    def sdist(self) -> Iterator[Path]:
        """The sources, with tests, pages and manifests."""
        run(*_BUILD, "--sdist", "--out-dir", self._work, folder=self._root)
        run(*_TWINE, self._sdist, folder=self._work)
        yield self._sdist

    def pure(self) -> Iterator[Path]:
        """The wheel for platforms that have no compiled one."""
        wheel = Path(shutil.move(self._build("pure", sys.executable), self._work))
        yield wheel
        self._try(wheel, "pure", sys.executable)

    def plyvel(self) -> Iterator[Path]:
        """LevelDB's binding for the Python that has no wheel of it, with the libraries inside.

        The wheel needs about as new a glibc as the system's LevelDB does. Its name says which.
        """
        python = interpreter(self._root, PLYVEL_PYTHON)
        ours = self._sources()
        pip = (sys.executable, "-m", "pip", "--python", python, "download", "--no-deps")
        run(*pip, "--no-binary=plyvel", "--requirement=deploy/leveldb.txt", folder=ours)
        (archive,) = ours.glob("plyvel-*.tar.gz")
        theirs = self._folder()
        run("tar", "-xzf", archive, "--strip-components=1", folder=theirs)
        for library in BUNDLED_LIBRARIES:
            # setuptools puts files with such names into the wheel.
            shutil.copy(str(licence_of(library)), theirs / f"LICENSE.{library}")
        run(
            *_BUILD,
            "--wheel",
            "--python",
            python,
            "--out-dir",
            theirs / "dist",
            theirs,
            folder=ours,
        )
        (built,) = theirs.glob("dist/*.whl")
        wheel = self._repair(built, "--strip")
        check_licences(wheel)
        yield wheel
        self._try(self._build("pure", python), "pure", python, "--find-links", self._work)

    def compiled(self) -> Iterator[Path]:
        """A manylinux wheel for each Python on which a node installs without a compiler."""
        for python in interpreters(self._root):
            built = self._build("compiled", python)
            wheel = self._repair(built, "--plat", _MANYLINUX, "--only-plat")
            yield wheel
            self._try(wheel, "compiled", python)

    def image(self) -> Iterator[Path]:
        """The image, as `docker load` reads it. It also stays in the engine, as taskq:VERSION."""
        tag = f"taskq:{self._version}"
        run("sh", ".ci/image", tag, folder=self._sources())
        closed = ("--network=none", "--read-only", "--cap-drop=ALL", "--tmpfs=/tmp")
        script = f"cat >{TRIAL.name} && exec python {TRIAL.name}"
        command = ("docker", "run", "--rm", "--interactive", *closed, tag, "sh", "-c", script)
        said = run(*command, folder=self._work, stdin=TRIAL.read_text("utf-8"))
        self._judge(tag, "compiled", said)
        inspect = ("docker", "image", "inspect", "--format={{.Os}}-{{.Architecture}}", tag)
        system = run(*inspect, folder=self._work).strip()
        saved = self._work / f"taskq-{self._version}-image-{system}.tar.gz"
        _save(tag, saved)
        yield saved

    def chart(self) -> Iterator[Path]:
        """The Helm chart. The package is what is linted, so a file that it lacks is noticed."""
        run("helm", "package", CHART, "--destination", self._work, folder=self._sources())
        (chart,) = self._work.glob("taskq-*.tgz")
        run("helm", "lint", "--strict", chart, folder=self._work)
        manifests = run("helm", "template", "taskq", chart, folder=self._work)
        if f"taskq:{self._version}" not in manifests:
            raise ReleaseFailed(f"{chart.name} does not run the image taskq:{self._version}")
        yield chart

    def _folder(self) -> Path:
        return Path(tempfile.mkdtemp(dir=self._work))

    def _sources(self) -> Path:
        """The sdist, unpacked for one file alone: a build leaves files among its sources."""
        home = self._folder()
        run("tar", "-xzf", self._sdist, folder=home)
        return home / self._name

    def _build(self, build: str, python: str) -> Path:
        sources = self._sources()
        run(*_BUILD, "--wheel", "--python", python, folder=sources, TASKQ_BUILD=build)
        (wheel,) = sources.glob("dist/*.whl")
        return wheel

    def _repair(self, built: Path, *options: str) -> Path:
        """Makes a manylinux wheel, which holds the libraries that not every Linux has."""
        repair = ("repair", *options, "--wheel-dir", "repaired")
        path = f"{_TOOLS}{os.pathsep}{os.environ['PATH']}"  # it looks for patchelf there
        run(_TOOLS / "auditwheel", *repair, built, folder=built.parent, PATH=path)
        (repaired,) = built.parent.glob("repaired/*.whl")
        return Path(shutil.move(repaired, self._work))

    def _try(self, wheel: Path, build: str, python: str, *options: str | Path) -> None:
        """Installs taskq as a user would: from the wheel's file, with the newest dependencies.

        PATH has no compiler, and no cache has anything that was compiled before. `options`
        go to the installer.
        """
        run(*_TWINE, wheel, folder=self._work)
        installers: dict[str, tuple[list[str], list[str]]] = {
            "pip": ([python, "-m", "venv"], ["pip", "install"]),
            "uv": ([_UV, "venv", "--python", python], [_UV, "pip", "install"]),
        }
        for name, (create, install) in installers.items():
            home = self._folder()
            shutil.copy(TRIAL, home)
            path = str(home / ".venv/bin")
            began = time.monotonic()
            run(*create, ".venv", folder=home)
            run(*install, "--no-cache-dir", *options, f"{wheel}[broker]", folder=home, PATH=path)
            installed = time.monotonic()
            self._judge(wheel.name, build, run("python", TRIAL.name, folder=home, PATH=path))
            times = f"{installed - began:.0f} s, trial {time.monotonic() - installed:.0f} s"
            click.echo(f"{'':<9}installed by {name} in {times}")
            shutil.rmtree(home)

    def _judge(self, name: str, build: str, said: str) -> None:
        wanted = {
            "command": f"taskq-cluster {self._version}",
            "node": self._version,
            "build": build,
            "task": 42,
            "workflow": [2, 4, "go"],
            "page": 200,
        }
        if json.loads(said) != wanted:
            raise ReleaseFailed(
                f"the trial of {name} gave {said.strip()}, not {json.dumps(wanted)}"
            )


def check_licences(wheel: Path) -> None:
    """Raises ReleaseFailed unless `wheel` holds BUNDLED_LIBRARIES alone, each with its licence."""
    with zipfile.ZipFile(wheel) as archive:
        names = "\n".join(archive.namelist())
    libraries = set(re.findall(r"\.libs/lib(\w+)", names))
    licensed = set(re.findall(r"\.dist-info/licenses/LICENSE\.(\w+)", names))
    if libraries != set(BUNDLED_LIBRARIES) or not libraries <= licensed:
        raise ReleaseFailed(
            f"{wheel.name} must hold the libraries and licences of {sorted(BUNDLED_LIBRARIES)}."
            f" It has the libraries {sorted(libraries)}, and the licences {sorted(licensed)}"
        )


def _save(tag: str, target: Path) -> None:
    with subprocess.Popen(["docker", "save", tag], stdout=subprocess.PIPE) as docker:
        assert docker.stdout is not None
        with gzip.open(target, "wb", compresslevel=6) as packed:
            shutil.copyfileobj(docker.stdout, packed)
    if docker.returncode != 0:
        raise ReleaseFailed(f"`docker save {tag}` ended with exit code {docker.returncode}")
