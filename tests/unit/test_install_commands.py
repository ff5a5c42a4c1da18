"""No page or message has taskq installed by its name, which a stranger could register."""

import re
from pathlib import Path

import pytest

ROOT = Path(__file__).parents[2]
PATTERNS = ("*.md", "docs/**/*.md*", "examples/**/*.md", "deploy/**/*.md", "bench/*.md")
SOURCES = ("taskq/**/*.py", "cluster/**/*.py", "examples/**/*.py")
# A name that is neither part of a path, nor followed by "@" and a URL.
_NAME = r"(?<![\w/.=@-])(?:taskq(?:[-_](?:cluster|py))?|\{DISTRIBUTION\})"
_EXTRAS = r"\[[^\]]+\]"
_INSTALLER = r"(?:pip3?|pipx|uv|uv tool|poetry|pdm) (?:install|add|download)|uvx"
BY_NAME = re.compile(
    rf"(?:{_INSTALLER}) [^`#\n]*?{_NAME}(?![\w/.-])(?!(?:{_EXTRAS})? @)"
    rf"|{_NAME}{_EXTRAS}(?! @)"
)


@pytest.mark.parametrize(
    "text",
    [
        "pip install taskq",
        "pip install -U django taskq-cluster",
        "pip install --find-links dist 'taskq-cluster[broker]==1.0.0'",
        "uv add taskq_cluster==1.0.0",
        "Install `taskq[s3]` first.",
    ],
)
def test_an_install_by_name_is_found(text: str) -> None:
    assert BY_NAME.search(text)


@pytest.mark.parametrize(
    "text",
    [
        "/opt/taskq/bin/pip install '/path/to/taskq[broker]'",
        "pip install 'taskq_cluster-1.0.0-py3-none-any.whl[broker]'",
        "pip install 'taskq-cluster[broker] @ git+https://git.example.com/taskq.git'",
        "pip uninstall taskq-cluster",
    ],
)
def test_a_file_a_path_or_a_url_is_accepted(text: str) -> None:
    assert not BY_NAME.search(text)


def test_every_install_command_names_a_file_a_path_or_a_url() -> None:
    paths = [path for pattern in (*PATTERNS, *SOURCES) for path in ROOT.glob(pattern)]
    assert ROOT / "docs/installation.md" in paths
    by_name = [
        f"{path.relative_to(ROOT)}: {line}"
        for path in paths
        for line in path.read_text("utf-8").splitlines()
        if ("taskq" in line or "DISTRIBUTION" in line) and BY_NAME.search(line)
    ]
    assert by_name == []
