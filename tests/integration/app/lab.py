"""Writes users' programs to files, runs them, and observes their processes."""

import os
import signal
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import taskq
from tests.integration import warm
from tests.nodes import ROOT
from tests.waiting import until


class Lab:
    """A folder of modules, the programs that run in it, and a client of the same cluster.

    Each lab has its own queue, whose name the programs find in the environment variable `Q`.
    """

    def __init__(self, folder: Path, url: str) -> None:
        self.folder = folder
        self.queue = folder.name
        self.client = taskq.Client(url)
        self._app = taskq.App(url, queue=self.queue)
        self._url = url
        self._programs: list[subprocess.Popen[bytes]] = []

    def write(self, **modules: str) -> None:
        """Writes a module for each keyword argument. `a__b` becomes `a/b.py`, in a package."""
        for name, text in modules.items():
            path = self.folder.joinpath(*name.split("__")).with_suffix(".py")
            path.parent.mkdir(exist_ok=True)
            if path.parent != self.folder:
                (path.parent / "__init__.py").touch()
            path.write_text("import os, taskq\n" + text)

    def start(self, *command: str, log: Any = None, **environment: str) -> subprocess.Popen[bytes]:
        """Starts Python with these arguments. Its output goes to `log`, or else to `self.log()`."""
        number = len(self._programs)
        inherited = {name: value for name, value in os.environ.items() if "TASKQ" not in name}
        with (self.folder / f"log{number}").open("wb") as file:
            program = warm.Popen(
                [sys.executable, *command],
                cwd=self.folder,
                env={
                    **inherited,
                    "PYTHONPATH": str(ROOT),
                    "TASKQ_URL": self._url,
                    "Q": self.queue,
                    **environment,
                },
                stdin=subprocess.DEVNULL,
                stdout=log or file,
                stderr=log or file,
            )
        self._programs.append(program)
        return program

    def work(self, target: str, *options: str, **environment: str) -> subprocess.Popen[bytes]:
        """Starts `taskq worker`."""
        return self.start("-P", "-m", "taskq.cli", "worker", target, *options, **environment)

    def log(self, number: int = -1) -> str:
        """Returns the output of a program so far, by default of the latest."""
        count = len(self._programs)
        return (self.folder / f"log{number % count}").read_text("utf-8", "replace")

    def submit(self, name: str, *arguments: Any, **options: Any) -> taskq.Handle:
        """Submits a task by its name."""

        def placeholder(*_arguments: Any) -> None:
            """Stands in for the task's function, which only the worker has."""

        task = self._app.tasks.get(name) or self._app.task(name=name, max_retries=0)(placeholder)
        return task.options(**options).submit(*arguments)

    def result(self, name: str, *arguments: Any, **options: Any) -> Any:
        """Submits a task, waits for it, and returns its result."""
        return self.submit(name, *arguments, **options).result(timeout=30)

    def running(self, name: str, *arguments: Any, **options: Any) -> taskq.Handle:
        """Submits a task, and waits until it runs. The task must create the file `begun`."""
        (self.folder / "begun").unlink(missing_ok=True)
        handle = self.submit(name, *arguments, **options)
        until((self.folder / "begun").exists)
        return handle

    def close(self) -> None:
        """Stops the programs, and closes the clients.

        Workers get the chance to deregister, because other tests list all workers of the node.
        """
        self._signal_programs(signal.SIGTERM, wait_secs=0.2)
        self._signal_programs(signal.SIGTERM, wait_secs=8)
        self._signal_programs(signal.SIGKILL, wait_secs=5)
        self._app.close()
        self.client.close()

    def _signal_programs(self, signal_number: int, wait_secs: float) -> None:
        """Sends a signal to every program, and waits at most `wait_secs` for all to exit."""
        for program in self._programs:
            program.send_signal(signal_number)
        deadline = time.monotonic() + wait_secs
        while any(program.poll() is None for program in self._programs):
            if time.monotonic() > deadline:
                return
            time.sleep(0.05)


def processes(*arguments: str) -> list[int]:
    """Returns the ids of the processes that have exactly this command line."""
    wanted = "\0".join(arguments).encode() + b"\0"
    return [int(path.parent.name) for path in _command_lines() if _read(path) == wanted]


def _command_lines() -> Iterator[Path]:
    return Path("/proc").glob("[0-9]*/cmdline")


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError:
        return b""
