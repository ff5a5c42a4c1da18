"""Fixtures that run the command line in subprocesses, against a real node."""

from __future__ import annotations

import asyncio
import json
import os
import signal
import subprocess
import sys
import uuid
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.integration import warm
from tests.integration.docs.conftest import marked
from tests.nodes import clean_environment, serving_node

TASKQ = [sys.executable, "-P", "-m", "taskq.cli"]


def read_until(stream: Any, text: str) -> str:
    """Lines up to the one that holds `text`."""
    lines = []
    for line in stream:
        lines.append(line)
        if text in line:
            return "".join(lines)
    pytest.fail(f"{text!r} not in {''.join(lines)}")


async def run_taskq(*arguments: object) -> subprocess.CompletedProcess[str]:
    """Runs a command to its end, while the event loop goes on."""
    how = {"folder": None, "environment": clean_environment({"COLUMNS": "200"}), "timeout": 60}
    return await asyncio.to_thread(warm.run, "taskq.cli", *map(str, arguments), **how)


class Shell:
    """Runs `taskq` with a marked environment, so that every process it leaves can be found."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.scratch = folder / "tmp"
        self.scratch.mkdir()
        self._mark = uuid.uuid4().hex
        self.environment = clean_environment(
            {"TASKQ_TEST_MARK": self._mark, "TMPDIR": str(self.scratch), "COLUMNS": "160"}
        )
        self._started: list[subprocess.Popen[str]] = []

    def run(
        self, *arguments: str, code: int | None = 0, stdin: str = "", timeout: float = 40.0
    ) -> subprocess.CompletedProcess[str]:
        """Runs a command to its end; fails the test unless it ends with `code`; None: whatever."""
        done = warm.run(
            "taskq.cli",
            *arguments,
            folder=self.folder,
            environment=self.environment,
            stdin=stdin,
            timeout=timeout,
        )
        assert code in (None, done.returncode), f"{done.returncode}\n{done.stdout}\n{done.stderr}"
        return done

    def json(self, *arguments: str) -> object:
        """The document of a command."""
        return json.loads(self.run(*arguments, "--json").stdout)

    def start(self, *arguments: str, forked: bool = False) -> subprocess.Popen[str]:
        """Starts a command as a terminal would: leader of a process group of its own.

        `forked` saves the imports (see `warm`); it is not for tests of the start itself.
        """
        process = (warm.Popen if forked else subprocess.Popen)(
            [*TASKQ, *arguments],
            cwd=self.folder,
            env=self.environment,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            start_new_session=True,
        )
        self._started.append(process)
        return process

    def left(self) -> list[int]:
        """Processes that we have started, or that have our mark, and that still run."""
        # /proc shows a forked process with the environment of its parent, without the mark.
        started = {one.pid for one in self._started if one.poll() is None}
        return sorted(started.union(marked(self._mark)))

    def node(self, name: str) -> int:
        """The process of a node that one of our commands has started."""
        wanted = f"raft.node_id={name}".encode()
        found = [pid for pid in self.left() if wanted in Path(f"/proc/{pid}/cmdline").read_bytes()]
        assert len(found) == 1, found
        return found[0]

    def close(self) -> None:
        """Ends whatever a failed test has left."""
        for pid in self.left():
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                continue
        for process in self._started:
            told = process.communicate()
            # Seen where a test fails.
            sys.stderr.write(f"{process.args} ended with {process.returncode}: {told}\n")


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    made = Shell(tmp_path)
    yield made
    made.close()


@pytest.fixture(scope="module")
def new_shell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[], Shell]]:
    """Makes shells that last as long as the tests of a module."""
    shells: list[Shell] = []

    def make() -> Shell:
        shells.append(Shell(tmp_path_factory.mktemp("shell")))
        return shells[-1]

    yield make
    for made in shells:
        made.close()


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """A node that serves for the tests of a module."""
    with serving_node(tmp_path_factory.mktemp("node")) as node:
        yield node.url
