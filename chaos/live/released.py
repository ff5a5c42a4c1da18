"""The released version, taken from git's history as a folder of packages."""

from __future__ import annotations

import io
import subprocess
import zipfile
from pathlib import Path

ROOT = Path(__file__).parents[2]
COMMIT = "3f17f6a"
VERSION = "0.1.0"


class NoHistory(Exception):
    """These sources are not a clone that has the released commit."""


def unpack(folder: Path) -> Path:
    """Writes that version to `folder`; see `upgrade.environment`. Raises NoHistory."""
    command = ["git", "archive", "--format=zip", COMMIT, "taskq", "cluster"]
    try:
        archive = subprocess.run(command, cwd=ROOT, capture_output=True, check=True).stdout
    except (OSError, subprocess.CalledProcessError) as error:
        raise NoHistory(f"git does not find commit {COMMIT} in {ROOT}: use a full clone") from error
    zipfile.ZipFile(io.BytesIO(archive)).extractall(folder)
    name_version(folder, VERSION)
    return folder


def name_version(folder: Path, version: str) -> None:
    """Makes the packages in `folder` report this version."""
    info = folder / f"taskq_cluster-{version}.dist-info"
    info.mkdir()
    metadata = f"Metadata-Version: 2.1\nName: taskq-cluster\nVersion: {version}\n"
    (info / "METADATA").write_text(metadata, "utf-8")
