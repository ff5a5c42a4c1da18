"""The forms in which pages and messages have taskq installed, given to pip, which looks at the
sources, resolves what the extra needs and installs nothing. Nothing is fetched."""

import re
import shlex
import shutil
import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from chaos.live.released import name_version
from taskq.installation import command_from, install_command

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
COMMIT = "1234567890123456789012345678901234567890"


@pytest.fixture(scope="module")
def clone(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """What an installer reads of a clone, in a folder with a space, as a repository of git."""
    folder = tmp_path_factory.mktemp("sources") / "my clone"
    folder.mkdir()
    for name in ("pyproject.toml", "README.md", "LICENSE", "hatch_build.py"):
        shutil.copy(ROOT / name, folder)
    for name in ("taskq", "cluster"):
        shutil.copytree(ROOT / name, folder / name, ignore=shutil.ignore_patterns("__pycache__"))
    return folder


def would_install(command: str) -> str:
    """Gives the command to pip as a shell would. What it would install; it must take the form."""
    program, *words = shlex.split(command)
    assert program == "pip"
    pip = [sys.executable, "-m", "pip", *words, "--dry-run", "--force-reinstall", "--no-deps"]
    done = subprocess.run(
        [*pip, "--no-index", "--no-build-isolation", "--disable-pip-version-check"],
        capture_output=True,
        text=True,
        timeout=50,
    )
    assert done.returncode == 0, f"{command}\n{done.stdout}\n{done.stderr}"
    return done.stdout


def test_a_wheel(packages: Any) -> None:
    command = command_from({"url": packages.wheel.as_uri(), "archive_info": {}}, "broker")
    assert command == f"pip install '{packages.wheel}[broker]'"
    assert "Would install taskq-cluster" in would_install(command)


@pytest.mark.parametrize("editable", [False, True])
def test_a_clone(clone: Path, editable: bool) -> None:
    record = {"url": clone.as_uri(), "dir_info": {"editable": editable}}
    command = command_from(record, "broker")
    assert ("--editable" in command) == editable
    # What an editable build needs is not in our environment; the form is the same.
    assert "Would install taskq-cluster" in would_install(command.replace("--editable ", ""))


def test_the_command_of_the_readme_works_as_it_is_typed(clone: Path, monkeypatch) -> None:
    readme = (ROOT / "README.md").read_text("utf-8")
    (command,) = re.findall(r"^(pip install .*?) +#", readme, re.MULTILINE)
    assert "broker" not in command, "on Python 3.15, that extra needs a compiler"
    monkeypatch.chdir(clone)
    assert "Would install taskq-cluster" in would_install(command)


@pytest.mark.skipif(shutil.which("git") is None, reason="no git")
def test_a_repository(clone: Path) -> None:
    def git(*words: str) -> str:
        who = ["-c", "user.name=Ann", "-c", "user.email=ann@example.com"]
        return subprocess.check_output(["git", *who, *words], cwd=clone, text=True).strip()

    git("init", "--quiet")
    git("add", ".")
    git("commit", "--quiet", "--message", "All")
    vcs = {"vcs": "git", "commit_id": git("rev-parse", "HEAD")}
    command = command_from({"url": clone.as_uri(), "vcs_info": vcs}, "broker")
    assert "Would install taskq-cluster" in would_install(command)


@pytest.mark.parametrize(
    ("record", "command"),
    [
        (
            {
                "url": "https://git.example.com/taskq.git",
                "vcs_info": {"vcs": "git", "commit_id": COMMIT},
            },
            f"pip install 'taskq-cluster[broker] @ git+https://git.example.com/taskq.git@{COMMIT}'",
        ),
        (
            {"url": "https://example.com/taskq_cluster-0.1.0-py3-none-any.whl"},
            "pip install 'taskq-cluster[broker] @"
            " https://example.com/taskq_cluster-0.1.0-py3-none-any.whl'",
        ),
    ],
)
def test_what_came_from_a_server(record: dict[str, Any], command: str) -> None:
    assert command_from(record, "broker") == command


def test_an_installation_without_a_known_source_is_not_named(tmp_path: Path, monkeypatch) -> None:
    name_version(tmp_path, "1.2.3")
    monkeypatch.syspath_prepend(tmp_path)
    assert install_command("broker").startswith("pip install 'PATH[broker]', where PATH")


def test_what_is_gone_is_not_named() -> None:
    said = command_from({"url": "file:///nowhere/taskq", "dir_info": {}}, "broker")
    assert said == "pip install 'PATH[broker]', where PATH is a clone of taskq or its wheel"
