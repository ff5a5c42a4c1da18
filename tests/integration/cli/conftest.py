"""Fixtures that run the command line in subprocesses, against a real node."""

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
    """Reads lines up to the first that contains `text`, and returns them all."""
    lines = []
    for line in stream:
        lines.append(line)
        if text in line:
            return "".join(lines)
    pytest.fail(f"{text!r} not in {''.join(lines)}")


async def run_taskq(*arguments: object) -> subprocess.CompletedProcess[str]:
    """Runs a command until it exits, without blocking the event loop."""
    words = [str(argument) for argument in arguments]
    environment = clean_environment({"COLUMNS": "200"})
    return await asyncio.to_thread(
        warm.run, "taskq.cli", *words, folder=None, environment=environment, timeout=60
    )


class Shell:
    """Runs `taskq` with a unique value in its environment, to find any process that it leaves."""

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
        """Runs a command until it exits. Its exit code must be `code`, unless that is None."""
        result = warm.run(
            "taskq.cli",
            *arguments,
            folder=self.folder,
            environment=self.environment,
            stdin=stdin,
            timeout=timeout,
        )
        assert code in (None, result.returncode), (
            f"{result.returncode}\n{result.stdout}\n{result.stderr}"
        )
        return result

    def json(self, *arguments: str) -> object:
        """Runs a command with `--json`, and returns its parsed output."""
        return json.loads(self.run(*arguments, "--json").stdout)

    def start(self, *arguments: str, forked: bool = False) -> subprocess.Popen[str]:
        """Starts a command in its own process group, as a terminal would.

        `forked` skips the imports; see `warm`. Do not use it in tests of start-up itself.
        """
        popen = warm.Popen if forked else subprocess.Popen
        process = popen(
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
        """Returns the ids of the commands that are still running, and of their descendants."""
        # /proc shows a forked process with the environment of its parent, without the mark.
        started = {process.pid for process in self._started if process.poll() is None}
        return sorted(started.union(marked(self._mark)))

    def node(self, name: str) -> int:
        """Returns the process id of a node that one of the commands has started."""
        setting = f"raft.node_id={name}".encode()
        pids = [pid for pid in self.left() if setting in Path(f"/proc/{pid}/cmdline").read_bytes()]
        assert len(pids) == 1, pids
        return pids[0]

    def close(self) -> None:
        """Kills the processes that a failed test has left."""
        for pid in self.left():
            try:
                os.kill(pid, signal.SIGKILL)
            except ProcessLookupError:
                continue
        for process in self._started:
            output = process.communicate()
            # pytest shows this if the test has failed.
            sys.stderr.write(f"{process.args} ended with {process.returncode}: {output}\n")


@pytest.fixture
def shell(tmp_path: Path) -> Iterator[Shell]:
    test_shell = Shell(tmp_path)
    yield test_shell
    test_shell.close()


@pytest.fixture(scope="module")
def new_shell(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[], Shell]]:
    """Provides a function that creates a `Shell`, which lasts until the module's last test."""
    shells: list[Shell] = []

    def make() -> Shell:
        shells.append(Shell(tmp_path_factory.mktemp("shell")))
        return shells[-1]

    yield make
    for module_shell in shells:
        module_shell.close()


@pytest.fixture(scope="module")
def url(tmp_path_factory: pytest.TempPathFactory) -> Iterator[str]:
    """Starts a node that the tests of a module share, and provides its URL."""
    with serving_node(tmp_path_factory.mktemp("node")) as node:
        yield node.url
