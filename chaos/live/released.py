"""Extracts released versions from git's history into folders that Python can import from."""

import compileall
import fcntl
import io
import shutil
import subprocess
import sys
import zipfile
from importlib.util import find_spec
from pathlib import Path
from typing import NamedTuple

ROOT = Path(__file__).parents[2]
PACKAGES = ("taskq", "cluster")
# The packages of each release with their bytecode, which takes seconds to make.
CACHE = ROOT / "build/releases" / sys.implementation.cache_tag


class NoHistory(Exception):
    """These sources are not a clone that has the released commit."""


class Release(NamedTuple):
    """A released version, and its commit."""

    version: str
    commit: str

    @property
    def level(self) -> int:
        """The highest feature level that it runs."""
        # Benchmarks import this module with the taskq of a release, which lacks the list.
        from taskq.levels import RELEASED_LEVELS

        return RELEASED_LEVELS[self.version]

    def unpack(self, folder: Path) -> Path:
        """Writes this version to `folder`; see `upgrade.environment`. Raises NoHistory."""
        name_version(self.copy_packages(folder), self.version)
        provide_plyvel(folder)
        return folder

    def copy_packages(self, folder: Path) -> Path:
        """Writes its packages to `folder`, with their bytecode. Raises NoHistory."""
        # The copies keep their times of modification, so the bytecode stays valid until an edit.
        shutil.copytree(self._cached_packages(), folder, dirs_exist_ok=True)
        return folder

    def _cached_packages(self) -> Path:
        cached = CACHE / self.commit
        CACHE.mkdir(parents=True, exist_ok=True)
        with cached.with_suffix(".lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            if not cached.exists():
                unfinished = self.extract(cached.with_suffix(".unfinished"), *PACKAGES)
                compileall.compile_dir(unfinished, quiet=2)
                unfinished.rename(cached)
        return cached

    def extract(self, folder: Path, *paths: str) -> Path:
        """Writes these paths of its tree to `folder`, or the whole tree. Raises NoHistory."""
        command = ["git", "archive", "--format=zip", self.commit, *paths]
        try:
            archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=True).stdout
        except (OSError, subprocess.CalledProcessError) as error:
            text = f"git does not find commit {self.commit} in {ROOT}: use a full clone"
            raise NoHistory(text) from error
        zipfile.ZipFile(io.BytesIO(archive)).extractall(folder)
        return folder


# By version, the oldest first.
RELEASES = {
    release.version: release
    for release in (
        Release("0.1.0", "3f17f6a"),
        Release("0.2.0", "1386694"),
        Release("0.3.0", "7febf5cb"),
        Release("0.4.0", "543fe6e7"),
        Release("0.5.0", "a4c9ae24"),
        Release("0.6.0", "0e9587a1"),
    )
}


def provide_plyvel(folder: Path) -> None:
    """Puts an alias of plyvel-next into `folder`, if needed: up to 0.3.0, nodes import `plyvel`."""
    if find_spec("plyvel") is None:
        (folder / "plyvel.py").write_text("from plyvel_next import *\n", "utf-8")


def name_version(folder: Path, version: str) -> None:
    """Makes the packages in `folder` report this version."""
    info = folder / f"taskq_cluster-{version}.dist-info"
    info.mkdir()
    metadata = f"Metadata-Version: 2.1\nName: taskq-cluster\nVersion: {version}\n"
    (info / "METADATA").write_text(metadata, "utf-8")
