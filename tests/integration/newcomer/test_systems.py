"""What set-up says and installs on each system, before it builds anything. The system is played by
its release file and by programs on PATH; the Python is ours."""

from __future__ import annotations

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[3]
FRONT = ("Makefile", ".ci/setup", ".ci/system", "pyproject.toml", "constraints.txt")
# What the set-up needs beside a Python and a compiler.
TOOLS = (
    "awk",
    "cat",
    "dirname",
    "getconf",
    "grep",
    "head",
    "make",
    "mkdir",
    "rm",
    "sed",
    "sh",
    "tail",
)
DEBIAN = "apt-get update && apt-get install --yes --no-install-recommends"

SYSTEMS = {
    "Debian": ("ID=debian", f"{DEBIAN} g++ libleveldb-dev"),
    "Ubuntu": ("ID=ubuntu\nID_LIKE=debian", f"{DEBIAN} g++ libleveldb-dev"),
    "Mint": ('ID=linuxmint\nID_LIKE="ubuntu debian"', f"{DEBIAN} g++ libleveldb-dev"),
    "Fedora": ("ID=fedora", "dnf install --assumeyes gcc-c++ leveldb-devel"),
    "Rocky": ('ID="rocky"\nID_LIKE="rhel fedora"', "dnf install --assumeyes gcc-c++ leveldb-devel"),
    "Alpine": ("ID=alpine", "apk add g++ leveldb-dev"),
}


class Machine:
    """A clone and a PATH on which there is only what a test puts there."""

    def __init__(self, folder: Path) -> None:
        # A space in the path, as people have them.
        self.clone = folder / "my clone"
        (self.clone / ".ci").mkdir(parents=True)
        for name in FRONT:
            shutil.copy(ROOT / name, self.clone / name)
        self.bin = folder / "bin"
        self.bin.mkdir()
        for name in TOOLS:
            found = shutil.which(name)
            assert found is not None, name
            (self.bin / name).symlink_to(found)
        self.release = folder / "os-release"
        self.release.write_text("ID=debian\n")
        self.has("uname", '[ "$*" = -s ] && echo Linux || echo Linux aarch64')
        self.has("id", "echo 1000")

    def has(self, name: str, script: str) -> None:
        """Puts a program on PATH."""
        (self.bin / name).write_text(f"#!/bin/sh\n{script}\n")
        (self.bin / name).chmod(0o755)

    def run(self, *command: str) -> subprocess.CompletedProcess[str]:
        env = {"PATH": str(self.bin), "OS_RELEASE": str(self.release), "HOME": str(self.clone)}
        return subprocess.run(
            command, cwd=self.clone, env=env, capture_output=True, text=True, timeout=30
        )

    def set_up(self) -> str:
        """What a set-up that cannot go on says; it has built nothing."""
        done = self.run("make", "setup")
        assert done.returncode != 0, done.stdout
        assert not (self.clone / ".venv").exists()
        return done.stderr


@pytest.fixture
def machine(tmp_path: Path) -> Machine:
    return Machine(tmp_path)


@pytest.fixture
def with_python(machine: Machine) -> Machine:
    """It has our Python under a name that did not exist when this was written."""
    machine.has("python3.29", f'exec "{sys.executable}" "$@"')
    return machine


@pytest.mark.parametrize("system", SYSTEMS)
@pytest.mark.slow
def test_the_one_command_comes_before_anything_is_built(with_python: Machine, system: str) -> None:
    release, command = SYSTEMS[system]
    with_python.release.write_text(f"{release}\n")
    assert f"    su -c '{command}" in with_python.set_up()
    with_python.has("sudo", "exit 1")
    assert f"    sudo sh -c '{command}" in with_python.set_up()


def test_on_a_mac_it_is_homebrew(with_python: Machine) -> None:
    with_python.has("uname", '[ "$*" = -s ] && echo Darwin || echo Darwin arm64')
    assert "    brew install leveldb" in with_python.set_up()


def test_another_system_is_told_what_is_missing(with_python: Machine) -> None:
    with_python.release.write_text("ID=plan9\n")
    said = with_python.set_up()
    assert "the headers of LevelDB, a compiler for C++" in said


def test_without_a_python_the_command_brings_one_and_all_that_it_needs(machine: Machine) -> None:
    said = machine.set_up()
    assert "No usable Python found" in said
    assert f"{DEBIAN} python3 python3-venv g++ libleveldb-dev python3-dev'" in said


def test_for_root_it_is_installed(machine: Machine) -> None:
    machine.has("id", "echo 0")
    machine.has("apt-get", f'echo "$@" >>"{machine.bin}/log"')
    done = machine.run("sh", "-c", ". .ci/system; install_or_explain leveldb headers:3.13")
    assert done.returncode == 0, done.stderr
    assert (machine.bin / "log").read_text().splitlines() == [
        "update",
        "install --yes --no-install-recommends g++ libleveldb-dev python3.13-dev",
    ]


def test_for_root_a_failure_shows_what_the_package_manager_said(with_python: Machine) -> None:
    with_python.has("id", "echo 0")
    with_python.has("apt-get", "echo no room on the disk; exit 1")
    said = with_python.set_up()
    assert "That failed:\n    no room on the disk" in said


def test_homebrews_folders_are_told_to_the_compiler(machine: Machine) -> None:
    machine.has("uname", "echo Darwin")
    machine.has("brew", "echo /opt/homebrew/opt/leveldb")
    said = machine.run("sh", "-c", ". .ci/system; plyvel_flags; echo $CXXFLAGS $LDFLAGS").stdout
    assert "-I/opt/homebrew/opt/leveldb/include" in said
    assert "-L/opt/homebrew/opt/leveldb/lib" in said
