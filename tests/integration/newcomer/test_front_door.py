"""What a newcomer meets before anything is installed: `make`, and set-up that cannot go on.

The set-up itself needs the network and a minute: `.ci/run` in a fresh clone is its test.
"""

import os
import shutil
import subprocess
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
FRONT = (
    *(".python-version", "Makefile", "pyproject.toml", "constraints.txt"),
    *(".ci/setup", ".ci/python"),
)
BASIC_PROGRAMS = (
    *("cat", "cp", "dirname", "getconf", "grep", "head", "id"),
    *("make", "mkdir", "rm", "sed", "sh", "tail"),
)
# It answers the set-up's questions, makes environments, and installs only what has a wheel.
PYTHON = """#!/bin/sh
for last; do :; done
case $* in
    *sys.executable*) [ {version} != 3.13 ] && echo "$0" ;;
    *base_prefix*) echo /opt/{version} ;;
    -c*) echo {version} ;;
    "-m venv"*)
        mkdir -p "$last/bin"
        cp "$0" "$last/bin/python"
        echo "#!$PWD/$last/bin/python" >"$last/bin/pip" ;;
    "-m pip"*" uv") cp "$INDEX/uv" "$(dirname "$0")" ;;
    *) [ {version} = 3.14 ] || ! echo "ERROR: Failed building wheel for plyvel" ;;
esac
"""
UV = """#!/bin/sh
[ "$1 $2 $3 $5" = "python install --install-dir 3.14" ] || exit 2
mkdir -p "$4/cpython-3.14.8-linux-x86_64-gnu/bin"
cp "$INDEX/python3.14" "$4/cpython-3.14.8-linux-x86_64-gnu/bin"
"""
CONDA = """#!/bin/sh
[ "$1 $4 $9" = "create --prefix python=3.14" ] || exit 2
mkdir -p "$5/bin"
cp "$INDEX/python3.14" "$5/bin"
"""
FAILS = "#!/bin/sh\nexit 1\n"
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


class Machine:
    """Has only the basic programs. `index` holds what its stand-ins for installers can fetch."""

    def __init__(self, folder: Path, clone: Path) -> None:
        self.folder = folder
        self.index = folder / "index"
        self._clone = clone
        (folder / "bin").mkdir()
        for name in BASIC_PROGRAMS:
            (folder / "bin" / name).symlink_to(shutil.which(name))
        self.add_python("index/python3.14")

    def add(self, path: str, script: str) -> None:
        (self.folder / path).parent.mkdir(parents=True, exist_ok=True)
        (self.folder / path).write_text(script)
        (self.folder / path).chmod(0o755)

    def add_python(self, path: str) -> None:
        self.add(path, PYTHON.format(version=path.rpartition("python")[2]))

    def set_up(self, *arguments: str) -> subprocess.CompletedProcess[str]:
        """Runs the set-up of `make run`."""
        return make(self._clone, ".venv/.runs", *arguments, path=str(self.folder / "bin"))


@pytest.fixture
def machine(clone: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Machine:
    machine = Machine(tmp_path, clone)
    monkeypatch.setenv("PYENV_ROOT", str(tmp_path))
    monkeypatch.setenv("INDEX", str(machine.index))
    return machine


@pytest.mark.parametrize(
    ("pythons", "said"),
    [
        ([], "No usable Python found"),
        (["bin/python3.13"], "No usable Python found"),
        (["bin/python3.14", "bin/python3.15"], ".venv with Python 3.14"),
        (["bin/python3.15", "versions/3.14.1/bin/python3.14"], ".venv with Python 3.14"),
        (["bin/python3.13", "bin/python3.15"], ".venv with Python 3.15"),
        (["bin/python3.29"], ".venv with Python 3.29"),
    ],
)
def test_a_python_that_needs_no_compiler_is_preferred(
    machine: Machine, pythons: list[str], said: str
) -> None:
    for path in pythons:
        machine.add_python(path)
    done = machine.set_up()
    assert said in done.stdout + done.stderr


@pytest.mark.parametrize(
    "programs",
    [
        {"bin/uv": UV},
        {"bin/micromamba": CONDA},
        {"bin/mamba": CONDA},
        {"bin/uv": FAILS, "bin/conda": CONDA},
        {"index/uv": UV},
        {"bin/conda": FAILS, "index/uv": UV},
    ],
    ids=" ".join,
)
def test_a_missing_python_is_fetched_once(
    machine: Machine, clone: Path, programs: dict[str, str]
) -> None:
    machine.add_python("bin/python3.15")
    for path, script in programs.items():
        machine.add(path, script)
    first = machine.set_up()
    assert first.returncode == 0, first.stderr
    assert ".venv with Python 3.14" in first.stdout

    shutil.rmtree(clone / ".venv")
    second = machine.set_up()
    assert ".venv with Python 3.14" in second.stdout
    assert "Fetching" not in second.stderr


def test_a_named_python_is_used_and_nothing_is_fetched(machine: Machine) -> None:
    machine.add_python("my bin/python3.15")
    machine.add("bin/uv", UV)
    done = machine.set_up(f"PYTHON={machine.folder}/my bin/python3.15")
    assert ".venv with Python 3.15" in done.stdout
    assert "Fetching" not in done.stderr
    assert "without PYTHON=" in done.stderr


@pytest.mark.parametrize(
    ("installer", "remedy"),
    [
        ("apt-get", "apt-get install --yes g++ libleveldb-dev"),
        ("dnf", "gcc-c++ leveldb-devel"),
        ("apk", "apk add g++ leveldb-dev"),
        ("brew", "brew install python@3.14"),
        ("other", "docs/installation.md"),
    ],
)
def test_without_a_download_or_a_compiler_the_error_has_the_systems_command(
    machine: Machine, installer: str, remedy: str
) -> None:
    machine.add_python("bin/python3.15")
    machine.add(f"bin/{installer}", FAILS)
    done = machine.set_up()
    assert done.returncode != 0
    assert remedy in done.stderr


def test_a_failed_set_up_does_not_settle_the_python(machine: Machine) -> None:
    machine.add_python("bin/python3.15")
    assert machine.set_up().returncode != 0
    machine.add("bin/uv", UV)
    assert machine.set_up().returncode == 0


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
