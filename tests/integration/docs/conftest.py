"""Provides a simulated reader, who follows a page of the documentation in an empty folder."""

import contextlib
import os
import signal
import sys
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from tests.integration.docs.page import Reader

ROOT = Path(__file__).parents[3]
DOCS = ROOT / "docs"


@pytest.fixture
def reader(tmp_path: Path) -> Iterator[Callable[..., Reader]]:
    """Provides a function that creates a `Reader`.

    After the test, it kills the processes that the readers have left running. It finds them by a
    unique value in their environment.
    """
    mark = uuid.uuid4().hex
    prefixes = ("TASKQ", "PYTHON", "VIRTUAL_ENV", "COLUMNS", "LINES")
    inherited = {name: value for name, value in os.environ.items() if not name.startswith(prefixes)}
    readers: list[Reader] = []

    def make(folder: Path = tmp_path, **variables: str) -> Reader:
        readers.append(Reader(folder, {**inherited, "TASKQ_TEST_MARK": mark, **variables}))
        return readers[-1]

    yield make
    for pid in marked(mark):
        with contextlib.suppress(ProcessLookupError):
            os.kill(pid, signal.SIGKILL)
    for page_reader in readers:
        page_reader.close()


def marked(mark: str) -> list[int]:
    """Returns the ids of the processes whose environment contains `mark`."""
    pids = []
    for folder in Path("/proc").iterdir():
        if folder.name.isdecimal():
            try:
                environment = (folder / "environ").read_bytes()
            except OSError:
                continue
            if mark.encode() in environment:
                pids.append(int(folder.name))
    return pids


def beside(python: str = sys.executable) -> str:
    """Returns a value for PATH that begins with the scripts of this Python's environment."""
    return f"{Path(python).parent}:{os.environ['PATH']}"
