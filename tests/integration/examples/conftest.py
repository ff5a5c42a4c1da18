"""Fixtures that copy an example's folder, and run the commands of its README."""

import contextlib
import os
import re
import shutil
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import psutil
import pytest

import taskq
from tests.integration import warm
from tests.waiting import until

ROOT = Path(__file__).parents[3]
EXAMPLES = ROOT / "examples"
# The programs that a README may run. With `-P`, the working folder is not on `sys.path`, as for an
# installed script.
PROGRAMS = {
    "taskq": [sys.executable, "-P", "-m", "taskq.cli"],
    "python": [sys.executable],
    "flask": [sys.executable, "-m", "flask"],
    "uvicorn": [sys.executable, "-m", "uvicorn"],
    "node": [shutil.which("node") or "node"],
    "sh": ["sh"],
}
URL = re.compile(r"export TASKQ_URL=(\S+)")


class Started:
    """A running program, whose output goes to a file."""

    def __init__(self, command: list[str], folder: Path, environment: dict[str, str]) -> None:
        self._log = folder.parent / f"{time.monotonic_ns()}.log"
        with self._log.open("wb") as file:
            self.process = warm.Popen(
                command,
                cwd=folder,
                env=environment,
                stdin=subprocess.DEVNULL,
                stdout=file,
                stderr=file,
                start_new_session=True,
            )

    @property
    def log(self) -> str:
        """The program's output so far."""
        return self._log.read_text("utf-8")

    def printed(self, text: str) -> None:
        """Waits until the program has printed `text`. Fails the test if it exits first."""
        until(lambda: text in self.log or self.process.poll() is not None, text, within_secs=30)
        assert text in self.log, self.log

    def stop(self, code: int = 0) -> None:
        """Sends SIGTERM, and asserts that the program exits with `code`."""
        self.process.terminate()
        exit_code = self.process.wait(30)
        assert exit_code == code, self.log

    def nodes(self) -> list[psutil.Process]:
        """Returns the program's child processes. For `taskq up`, these are the nodes."""
        return psutil.Process(self.process.pid).children()

    def kill(self) -> None:
        """Kills the program and its child processes."""
        for process in [psutil.Process(self.process.pid), *self.nodes()]:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()
        self.process.wait()

    def kill_leader(self, client: taskq.Client) -> None:
        """Kills the leader of `taskq up`, and waits until that is reported."""
        leader = client.stats().leader
        setting = f"raft.node_id={leader}"
        (node,) = [child for child in self.nodes() if setting in " ".join(child.cmdline())]
        node.kill()
        self.printed(f"{leader} exited (signal 9)")

    def end(self) -> None:
        """Stops the program if it still runs. SIGTERM comes first, so its children end too."""
        for number in (signal.SIGTERM, signal.SIGKILL):
            if self.process.poll() is None:
                self.process.send_signal(number)
                try:
                    self.process.wait(15)
                except subprocess.TimeoutExpired:
                    continue


class Example:
    """A copy of an example's folder. `url` is the cluster's address, once it has one."""

    def __init__(self, name: str, home: Path) -> None:
        self.folder = home / name
        shutil.copytree(EXAMPLES / name, self.folder, ignore=shutil.ignore_patterns("__pycache__"))
        readme = (self.folder / "README.md").read_text("utf-8")
        self._commands = re.findall(r"^\$ (.*)$", readme, re.MULTILINE)
        self._environment = {
            name: value
            for name, value in os.environ.items()
            if not name.startswith("TASKQ") or "__ENABLE_" in name
        }
        self._started: list[Started] = []
        self._ups: list[Started] = []
        self.url = ""

    def point_to(self, url: str) -> None:
        """Sets `TASKQ_URL` for the commands that start from now on."""
        self.url = self._environment["TASKQ_URL"] = url

    def with_rest(self) -> None:
        """Enables REST on the nodes that start from now on."""
        self._environment["TASKQ_API__ENABLE_REST"] = "true"

    def command(self, start: str) -> str:
        """Returns the only command in the README that begins with `start`."""
        (command,) = [line for line in self._commands if line.startswith(start)]
        return command

    def start(self, command: str) -> Started:
        """Starts a command in the folder."""
        started = Started(_words(command), self.folder, self._environment)
        self._started.append(started)
        return started

    def run(self, command: str, code: int = 0) -> tuple[str, str]:
        """Runs a command in the folder until it exits. Returns its stdout and its stderr."""
        result = warm.run_command(_words(command), self.folder, self._environment, timeout=50)
        assert result.returncode == code, f"{result.returncode}\n{result.stdout}\n{result.stderr}"
        return result.stdout, result.stderr

    def up(self, options: str = "--port 0") -> Started:
        """Starts the README's `taskq up` on free ports, and points later commands to it."""
        up = self.start(f"{self.command('taskq up')} {options}")
        self._ups.append(up)
        up.printed("export TASKQ_URL=")
        match = URL.search(up.log)
        assert match is not None
        self.point_to(match[1])
        return up

    def close(self) -> None:
        """Stops all programs. The cluster comes last, so that workers can deregister."""
        for started in sorted(self._started, key=self._ups.__contains__):
            started.end()


def _words(command: str) -> list[str]:
    program, *words = command.split()
    return [*PROGRAMS[program], *words]


@pytest.fixture(scope="module")
def example(
    request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory
) -> Iterator[Example]:
    """Provides a copy of the example that the test's module is named after."""
    name = request.path.stem.removeprefix("test_")
    copy = Example(name, tmp_path_factory.mktemp(name))
    try:
        yield copy
    finally:
        copy.close()
