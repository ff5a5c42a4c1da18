"""Exports the sources of an earlier commit, and starts nodes from them."""

import compileall
import subprocess
from collections.abc import Mapping
from contextlib import chdir
from pathlib import Path
from typing import Any

from bench.harness.broker import Cluster
from chaos.live.released import provide_plyvel

ROOT = Path(__file__).parents[2]


def export(commit: str, folder: Path) -> Path:
    """Puts the sources of a commit into a new folder. They run as pure Python."""
    folder.mkdir()
    archive = subprocess.check_output(["git", "archive", commit, "taskq", "cluster"], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=folder, check=True)
    provide_plyvel(folder)
    # Else each process may have to compile them.
    compileall.compile_dir(folder, quiet=1)
    return folder


def tree_of(source: str, home: Path) -> tuple[str, Path]:
    """A name and the sources for a folder, or for a commit, which is exported below `home`. A
    clone is named after its commit."""
    folder = Path(source).absolute()
    if (folder / "cluster").is_dir():
        words = ["git", "describe", "--always", "--dirty=+", "--exclude=*"]
        named = subprocess.run(words, cwd=folder, capture_output=True, text=True, check=False)
        return named.stdout.strip() or folder.name, folder
    return source, export(source, home / source.replace("/", "-"))


def cluster_of(
    tree: Path, count: int = 3, settings: Mapping[str, Any] | None = None, memory_mib: int = 0
) -> Cluster:
    """A `Cluster` whose nodes run the sources in this folder."""
    given = dict(settings or {})
    # Earlier versions have no gateway, and refuse the settings that switch it off.
    if not (tree / "cluster/gateway").exists():
        given |= {"api.enable_rest": None, "api.enable_grpc": None}
    with chdir(tree):
        return Cluster(count, {"monitoring.log_level": "error", **given}, memory_mib)
