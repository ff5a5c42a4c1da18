"""Runs a release's own tests of its documentation and examples against another version.

Those tests use internal modules of their release, so pytest itself imports the release. The nodes,
workers, commands and scripts that they start use a virtual environment with the code under test.
Each of these programs records where it imported `taskq` and `cluster` from.
"""

import os
import shutil
import signal
import subprocess
import sysconfig
import tomllib
import venv
from collections.abc import Iterable, Mapping
from importlib.metadata import entry_points
from pathlib import Path
from typing import NamedTuple
from xml.etree import ElementTree

from chaos.live.released import PACKAGES, Release

# Every interpreter of the environment imports this at its start. Pages run without PYTHONPATH.
WITNESS = """
import os, sys
from importlib.machinery import PathFinder

class Witness:
    def find_spec(self, name, path=None, target=None):
        if name in {packages!r} and not hasattr(sys.modules.get("harness"), "run_apart"):
            test = os.environ.get("PYTEST_CURRENT_TEST", "").partition("::")[0]
            with open({log!r}, "a") as log:
                log.write(test + " " + PathFinder.find_spec(name).origin + "\\n")

sys.meta_path.insert(0, Witness())
"""
# A plugin for pytest's process, and for no other.
HARNESS = """
import subprocess, sys

sys.path.insert(0, {packages!r})

def run_apart(source, *_):
    print(subprocess.check_output([sys.executable, "-c", source], text=True), end="")

def pytest_itemcollected(item):
    item.module.exec = run_apart
    item.user_properties.append(("id", item.nodeid))
"""
# The release's own test of the tutorial builds a wheel. This one begins after the installation.
TUTORIAL = """
import sys
from tests.integration.docs.conftest import DOCS, beside

def test_the_tutorial(reader, tmp_path):
    (tmp_path / "venv").symlink_to(sys.prefix)
    page = (DOCS / "tutorial.md").read_text("utf-8")
    reader(PATH=beside()).follow(page.partition("$ pip install")[2].partition("```\\n")[2])
    assert len((tmp_path / "ids.txt").read_text().split()) == 100
"""
# Changes to the release's tests, so that each program starts in an interpreter of its own.
APART = {
    "node.start = warm.start": "",
    "self.process = warm.Popen(": "self.process = subprocess.Popen(",
    "if not _is_imported(words, environment):": "if True:",
    "pytester.inline_run(": "pytester.runpytest_subprocess(",
    'names["client"]': '__import__("taskq").Client()',
    ".assertoutcome(": ".assert_outcomes(",
}


class Outcomes(NamedTuple):
    """The ids of the tests that have passed, and the report of each that has failed."""

    passed: set[str]
    failed: dict[str, str]


class Replay:
    """The tree of a release in `home`. Its programs run on the project in the folder `code`, or on
    the release itself. `edits` replace texts in its pages and tests. Raises NoHistory."""

    def __init__(
        self, release: Release, home: Path, code: Path | None, edits: Mapping[str, str]
    ) -> None:
        self._home = home
        self.tree = release.extract(home / "tree")
        released = release.copy_packages(home / "released")
        for name in PACKAGES:
            shutil.rmtree(self.tree / name)
        shutil.copy(self.tree / "pyproject.toml", released)
        self._code = code or released
        self._imports = home / "imports.log"
        self._python = self._install(home / "venv")
        (self.tree / "harness.py").write_text(HARNESS.format(packages=str(released)))
        (self.tree / "tests/integration/docs/test_tutorial.py").write_text(TUTORIAL)
        # A client of gRPC has its own copy of the release's taskq.proto.
        self._edit({**APART, 'ROOT / "cluster/': f'"{released}/cluster/', **edits})

    def run(self, tests: Iterable[str], *options: str) -> Outcomes:
        """Runs tests of the release, and checks which code their programs have imported."""
        report = self._home / "report.xml"
        report.unlink(missing_ok=True)
        self._imports.write_text("")
        command = [self._python, "-m", "pytest", "-q", "--tb=short", "-pharness"]
        command += ["-pno:schemathesis", f"--junitxml={report}", f"--basetemp={self._home / 't'}"]
        ours = ("PYTEST", "PYTHON", "TASKQ")
        variables = {name: text for name, text in os.environ.items() if not name.startswith(ours)}
        with subprocess.Popen([*command, *options, *tests], cwd=self.tree, env=variables) as inner:
            try:
                # 5: all are deselected.
                assert inner.wait() in (0, 1, 5), "pytest could not run the tests of the release"
            finally:
                inner.send_signal(signal.SIGINT)  # after a time-out, its fixtures stop their nodes
        outcomes = _outcomes(report)
        self._check_imports(outcomes.passed)
        return outcomes

    def _check_imports(self, passed: set[str]) -> None:
        imports = [line.split(" ", 1) for line in self._imports.read_text().splitlines()]
        others = {(test, path) for test, path in imports if Path(path).parents[1] != self._code}
        assert not others, f"imported other code than {self._code}: {others}"
        idle = {test.partition("::")[0] for test in passed} - {test for test, _ in imports}
        assert not idle, f"passed without a program that imports {self._code}: {idle}"

    def _edit(self, edits: Mapping[str, str]) -> None:
        for path in (*self.tree.rglob("*.md"), *self.tree.glob("tests/integration/**/*.py")):
            text = path.read_text("utf-8")
            for old, new in edits.items():
                text = text.replace(old, new)
            path.write_text(text, "utf-8")

    def _install(self, folder: Path) -> Path:
        """Makes an environment with the code under test and our libraries. Returns its Python."""
        venv.create(folder, symlinks=True)
        python = folder / "bin/python"
        (site,) = folder.glob("lib/*/site-packages")
        (site / "witness.py").write_text(WITNESS.format(packages=PACKAGES, log=str(self._imports)))
        libraries = sysconfig.get_path("purelib")
        (site / "code.pth").write_text(f"{self._code}\n{libraries}\nimport witness\n")
        project = tomllib.loads((self._code / "pyproject.toml").read_text("utf-8"))["project"]
        scripts = {
            entry_point.name: entry_point.value
            for entry_point in entry_points(group="console_scripts")
        }
        for name, target in (scripts | project["scripts"]).items():
            script = folder / "bin" / name
            call = f"sys.exit(pkgutil.resolve_name({target!r})())"
            script.write_text(f"#!{python}\nimport pkgutil, sys\nif __name__ == '__main__': {call}")
            script.chmod(0o755)
        return python


def _outcomes(report: Path) -> Outcomes:
    passed = set()
    failed = {}
    for case in ElementTree.parse(report).iter("testcase"):
        problems = "".join(
            element.text or "?" for element in case if element.tag in ("failure", "error")
        )
        named = case.find("properties/property[@name='id']")
        assert named is not None, f"a test of the release could not be collected:\n{problems}"
        if problems:
            failed[named.attrib["value"]] = problems
        elif case.find("skipped") is None:
            passed.add(named.attrib["value"])
    return Outcomes(passed, failed)
