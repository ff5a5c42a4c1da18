"""Builds and checks each file of a release. All are made from the sdist, which proves it whole."""

from __future__ import annotations

import gzip
import json
import shutil
import subprocess
import sys
import venv
from pathlib import Path

from deploy.release.programs import ReleaseFailed, run
from deploy.release.versions import CHART

TRIAL = Path(__file__).with_name("trial.py")
# In the development environment, whose tools have the versions of constraints.txt.
_BUILD = (sys.executable, "-P", "-m", "build", "--no-isolation")
_TWINE = (sys.executable, "-P", "-m", "twine", "check", "--strict")


class Parts:
    """The files of `version` of the sources at `root`. `work` is an empty folder outside of them.

    Each public method returns the file that it has made below `work`, and raises ReleaseFailed.
    `sdist` comes first.
    """

    def __init__(self, root: Path, version: str, work: Path) -> None:
        self._root, self._version, self._work = root, version, work
        self._name = f"taskq_cluster-{version}"
        self._sdist = work / f"{self._name}.tar.gz"

    def sdist(self) -> Path:
        """The sources, with tests, pages and manifests."""
        run(*_BUILD, "--sdist", "--outdir", self._work, self._root, folder=self._work)
        run(*_TWINE, self._sdist, folder=self._work)
        return self._sdist

    def wheel(self, build: str) -> Path:
        """The "pure" or "compiled" wheel, tried in a new environment."""
        home = self._work / build
        run(*_BUILD, "--wheel", "--outdir", home, folder=self._sources(build), TASKQ_BUILD=build)
        (wheel,) = home.glob("*.whl")
        if wheel.name.endswith("-py3-none-any.whl") != (build == "pure"):
            raise ReleaseFailed(f"{wheel.name} is not the name of a {build} wheel")
        run(*_TWINE, wheel, folder=home)
        venv.create(home / "environment", symlinks=True)
        python = home / "environment/bin/python"
        pip = (sys.executable, "-P", "-m", "pip", "--python", python)
        # Without constraints.txt: a user gets the newest version of each dependency.
        run(*pip, "install", "--no-compile", f"{wheel}[broker]", folder=home)
        shutil.copy(TRIAL, home)
        self._judge(wheel.name, build, run(python, TRIAL.name, folder=home))
        return wheel

    def image(self) -> Path:
        """The image, as `docker load` reads it. It also stays in the engine, as taskq:VERSION."""
        tag = f"taskq:{self._version}"
        run("sh", ".ci/image", tag, folder=self._sources("image"))
        closed = ("--network=none", "--read-only", "--cap-drop=ALL", "--tmpfs=/tmp")
        script = f"cat >{TRIAL.name} && exec python {TRIAL.name}"
        command = ("docker", "run", "--rm", "--interactive", *closed, tag, "sh", "-c", script)
        said = run(*command, folder=self._work, stdin=TRIAL.read_text("utf-8"))
        self._judge(tag, "compiled", said)
        inspect = ("docker", "image", "inspect", "--format={{.Os}}-{{.Architecture}}", tag)
        platform = run(*inspect, folder=self._work).strip()
        saved = self._work / f"taskq-{self._version}-image-{platform}.tar.gz"
        _save(tag, saved)
        return saved

    def chart(self) -> Path:
        """The Helm chart. The package is what is linted, so a file that it lacks is noticed."""
        run("helm", "package", CHART, "--destination", self._work, folder=self._sources("chart"))
        chart = self._work / f"taskq-{self._version}.tgz"
        run("helm", "lint", "--strict", chart, folder=self._work)
        manifests = run("helm", "template", "taskq", chart, folder=self._work)
        if f"taskq:{self._version}" not in manifests:
            raise ReleaseFailed(f"{chart.name} does not run the image taskq:{self._version}")
        return chart

    def _sources(self, part: str) -> Path:
        """The sdist, unpacked for this part alone: a build leaves files among its sources."""
        home = self._work / part
        home.mkdir()
        run("tar", "-xzf", self._sdist, folder=home)
        return home / self._name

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


def _save(tag: str, target: Path) -> None:
    with subprocess.Popen(["docker", "save", tag], stdout=subprocess.PIPE) as docker:
        assert docker.stdout is not None
        with gzip.open(target, "wb", compresslevel=6) as packed:
            shutil.copyfileobj(docker.stdout, packed)
    if docker.returncode != 0:
        raise ReleaseFailed(f"`docker save {tag}` ended with exit code {docker.returncode}")
