"""Provides one node per test file, and runs client programs against it in subprocesses."""

import os
import subprocess
import sys
import textwrap
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.nodes import serving_node

# `.ci/pythons` names an interpreter of another version.
PYTHON = os.environ.get("PROGRAM_PYTHON") or sys.executable


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    with serving_node(tmp_path_factory.mktemp("node")) as node:
        yield node.url


@pytest.fixture
def run(url: str, tmp_path: Path) -> Callable[..., None]:
    """Provides a function that runs a program, with the node's address in its variable `URL`.

    The program must exit with 0, and write nothing to stderr.
    """

    def run_program(*parts: str) -> None:
        program = f"URL = {url!r}\n" + "\n".join(map(textwrap.dedent, parts))
        command = [PYTHON, "-W", "ignore", "-c", program]
        result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, timeout=40)
        assert result.returncode == 0, result.stderr
        assert result.stderr == ""

    return run_program
