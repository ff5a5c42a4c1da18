"""`make release` for the pure wheel and for plyvel. It needs the package index."""

import subprocess
import sys
from pathlib import Path

import pytest

from deploy.release.programs import lack_of_leveldb
from deploy.release.versions import version_of
from tests.integration.packaging.conftest import ROOT

VERSION = version_of(ROOT)
pytestmark = [pytest.mark.slow, pytest.mark.thorough, pytest.mark.timeout(300)]


def test_the_wheel_is_built_and_passes_its_trial(tmp_path: Path) -> None:
    command = [sys.executable, "-m", "deploy.release", "pure", "--dirty", "--out", str(tmp_path)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    name = f"taskq_cluster-{VERSION}"
    wanted = {f"{name}.tar.gz", f"{name}-py3-none-any.whl", "SHA256SUMS"}
    assert {path.name for path in tmp_path.iterdir()} == wanted


def test_a_node_installs_without_a_compiler_by_the_wheel_of_plyvel(tmp_path: Path) -> None:
    if why_not := lack_of_leveldb(ROOT):
        pytest.skip(why_not)
    command = [sys.executable, "-m", "deploy.release", "plyvel", "--dirty", "--out", str(tmp_path)]
    done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True)
    assert done.returncode == 0, done.stdout + done.stderr
    assert len(list(tmp_path.glob("plyvel-*-cp315-cp315-manylinux*.whl"))) == 1
