"""What a newcomer meets before anything is installed: `make`, and set-up that cannot go on.

The set-up itself needs the network and a minute: `.ci/run` in a fresh clone is its test.
"""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
FRONT = (".python-version", "Makefile", ".ci/setup", "pyproject.toml", "constraints.txt")
ALL_MARKS = (".runs", ".tests", ".ready")


@pytest.fixture
def clone(tmp_path: Path) -> Path:
    """The front door alone, nothing set up; a space in the path, as people have them."""
    folder = tmp_path / "my clone"
    (folder / ".ci").mkdir(parents=True)
    for name in FRONT:
        shutil.copy(ROOT / name, folder / name)
    return folder


def make(clone: Path, *arguments: str, path: str | None = None) -> subprocess.CompletedProcess[str]:
    # Neither what the make that runs the tests hands on, nor its choice of a Python.
    ours = {name: text for name, text in os.environ.items() if not name.startswith(("MAKE", "MFL"))}
    for name in ("PYTHON", "ONCE", "ARGS"):
        ours.pop(name, None)
    env = {**ours, "PATH": path or os.environ["PATH"]}
    return subprocess.run(
        ["make", *arguments], cwd=clone, env=env, capture_output=True, text=True, timeout=30
    )


def ready(clone: Path, where: Path, marks: tuple[str, ...] = ALL_MARKS) -> None:
    """As after a set-up in the folder `where`."""
    (clone / ".venv").mkdir()
    for mark in marks:
        (clone / ".venv" / mark).write_text(f"{where}\n", "utf-8")


def test_make_alone_says_what_there_is(clone: Path) -> None:
    said = make(clone).stdout
    assert "make run" in said
    assert "make test" in said
    assert "PYTHON=" in said
    assert not (clone / ".venv").exists()


def test_a_python_that_is_none_is_named(clone: Path) -> None:
    done = make(clone, "run", "PYTHON=/nowhere/python3")
    assert done.returncode != 0
    assert "PYTHON=/nowhere/python3 does not start" in done.stderr
    assert "make PYTHON=/path/to/python3.14" in done.stderr
    assert not (clone / ".venv").exists()


@pytest.mark.parametrize(
    ("pythons", "said"),
    [
        ([], "No usable Python found"),
        (["bin/python3.13"], "No usable Python found"),
        (["bin/python3.14", "bin/python3.15"], "with Python 3.14"),
        (["bin/python3.15", "versions/3.14.1/bin/python3.14"], "with Python 3.14"),
        (["bin/python3.15"], "with Python 3.15"),
        (["bin/python3.29"], "with Python 3.29"),
    ],
)
def test_a_python_that_needs_no_compiler_is_preferred(
    clone: Path, tmp_path: Path, monkeypatch, pythons: list[str], said: str
) -> None:
    """These Pythons only print their version, so the set-up ends after its choice."""
    (tmp_path / "bin").mkdir()
    for path in pythons:
        version = path.rpartition("python")[2]
        (tmp_path / path).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / path).write_text(f"#!/bin/sh\necho {version}\n")
        (tmp_path / path).chmod(0o755)
    for name in ("cat", "dirname", "getconf", "grep", "head", "make", "mkdir", "rm", "sh"):
        (tmp_path / "bin" / name).symlink_to(shutil.which(name))
    monkeypatch.setenv("PYENV_ROOT", str(tmp_path))
    done = make(clone, "run", path=str(tmp_path / "bin"))
    assert said in done.stdout + done.stderr


def test_what_is_set_up_is_not_set_up_again(clone: Path) -> None:
    ready(clone, clone)
    said = make(clone, "--dry-run", "run").stdout
    assert ".ci/setup" not in said
    assert said.strip() == ".venv/bin/taskq demo"
    assert make(clone, "--dry-run", "run", "ONCE=1").stdout.strip() == ".venv/bin/taskq demo --once"


def test_run_sets_up_little_and_test_adds_to_it(clone: Path) -> None:
    assert "sh .ci/setup run\n" in make(clone, "--dry-run", "run").stdout
    ready(clone, clone, (".runs",))
    assert ".ci/setup" not in make(clone, "--dry-run", "run").stdout
    assert "sh .ci/setup test\n" in make(clone, "--dry-run", "test").stdout


def test_make_test_needs_neither_the_tools_nor_the_compiled_build(clone: Path) -> None:
    ready(clone, clone, (".runs", ".tests"))
    assert ".ci/setup" not in make(clone, "--dry-run", "test").stdout
    for target in ("setup", "test-integration", "compile", "lint"):
        assert "sh .ci/setup\n" in make(clone, "--dry-run", target).stdout


def test_what_was_moved_or_has_changed_is_set_up_again(clone: Path, tmp_path: Path) -> None:
    ready(clone, tmp_path / "elsewhere")
    assert ".ci/setup" in make(clone, "--dry-run", "run").stdout
    shutil.rmtree(clone / ".venv")
    ready(clone, clone)
    later = (clone / ".venv" / ".ready").stat().st_mtime + 10
    os.utime(clone / "constraints.txt", (later, later))
    assert ".ci/setup" in make(clone, "--dry-run", "run").stdout
