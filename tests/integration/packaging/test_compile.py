"""`taskq compile` in an installation that has neither pip nor the tools for compiling."""

import json
import shutil
import subprocess
import sys
import sysconfig
import venv
from pathlib import Path

import pytest

from taskq.compiled.tools import PACKAGES
from tests.integration.packaging.conftest import NAME, ROOT, Environment, copy, distribution, needed


def test_the_tools_are_those_that_the_build_is_tested_with() -> None:
    pins = (ROOT / "constraints.txt").read_text().splitlines()
    assert {f"{name}=={version}" for name, version in PACKAGES.items()} <= set(pins)


@pytest.mark.slow
def test_without_a_compiler_it_says_what_to_install(base: Environment) -> None:
    said = base.run("taskq", "compile", code=1, CC="no-such-compiler").stderr
    assert "it needs a C compiler (no-such-compiler" in said
    assert "Traceback" not in said


@pytest.mark.slow
def test_if_the_extension_is_demanded_the_error_names_the_command(base: Environment) -> None:
    assert "run `taskq compile`" in base.run("taskq", code=1, TASKQ_BUILD="compiled").stderr


@pytest.mark.slow
@pytest.mark.timeout(400)
def test_it_compiles_in_place_and_an_upgrade_undoes_that(packages, tmp_path: Path) -> None:
    """It downloads its tools. One small module stands for all, which would take minutes."""
    if not (shutil.which("cc") and Path(sysconfig.get_path("include"), "Python.h").exists()):
        pytest.skip("no C compiler, or no headers of Python")
    venv.create(tmp_path / "env", with_pip=False, symlinks=True)
    installed = Environment(tmp_path / "env/bin/python", tmp_path)
    (site,) = tmp_path.glob("env/lib/python*/site-packages")
    for name in needed(NAME):
        copy(distribution(name), site)

    def pip(*words: str) -> None:
        command = [sys.executable, "-m", "pip", "--python", str(installed.python), *words]
        subprocess.run(command, check=True, capture_output=True)

    def build() -> str:
        return installed.run("taskq", "--version").stdout.splitlines()[-1]

    install = ("install", "--no-deps", "--no-index", "--no-compile", str(packages.wheel))
    pip(*install)
    modules = site / "taskq/compiled/modules.py"
    modules.write_text('MODULES = ("taskq.client.calls.call",)\n')
    assert build() == "build pure Python (not compiled)"
    before = set(site.iterdir())

    command = [tmp_path / "env/bin/taskq", "compile", "--json"]
    done = subprocess.run(command, env=installed.variables, capture_output=True, text=True)
    assert done.returncode == 0, done.stderr
    assert json.loads(done.stdout)["changed"]
    assert build() == "build compiled"
    assert set(site.iterdir()) == before
    assert "already compiled" in installed.run("taskq", "compile").stdout

    modules.write_text('MODULES = ("taskq.client.calls.call", "taskq.limits")\n')
    assert build() == "build pure Python (compiled for another version of taskq)"
    pip(*install, "--force-reinstall")
    assert build() == "build pure Python (not compiled)"
    assert not list(site.glob("taskq/**/*.so"))
