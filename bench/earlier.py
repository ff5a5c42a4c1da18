"""The sources of an earlier commit, and nodes that run them."""

from __future__ import annotations

import compileall
import subprocess
from contextlib import chdir
from pathlib import Path

from bench.broker import Cluster

ROOT = Path(__file__).parents[1]


def export(commit: str, folder: Path) -> Path:
    """Puts the sources of a commit into a new folder. They run as pure Python."""
    folder.mkdir()
    archive = subprocess.check_output(["git", "archive", commit, "taskq", "cluster"], cwd=ROOT)
    subprocess.run(["tar", "-x"], input=archive, cwd=folder, check=True)
    # Else each process may have to compile them.
    compileall.compile_dir(folder, quiet=1)
    return folder


def cluster_of(tree: Path) -> Cluster:
    """Three nodes that run the sources in this folder."""
    # Earlier versions have no gateway, and refuse the settings that switch it off.
    has_gateway = (tree / "cluster/gateway").exists()
    settings = {} if has_gateway else {"api.enable_rest": None, "api.enable_grpc": None}
    with chdir(tree):  # nodes start by `python -m`, which looks into the working folder first
        return Cluster(3, settings)
