"""Writes users' programs to files, runs them, and observes their processes."""

from __future__ import annotations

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
    """A folder with modules, programs that run in it, and a client of the same cluster.

    Modules find a queue of their own in the variable Q.
    """

    def __init__(self, folder: Path, url: str) -> None:
        self.folder = folder
        self.queue = folder.name
        self.client = taskq.Client(url)
        self._app = taskq.App(url, queue=self.queue)
        self._url = url
        self._programs: list[subprocess.Popen[bytes]] = []

    def write(self, **modules: str) -> None:
        """Writes modules: `a__b` is the file a/b.py; packages get their `__init__.py`."""
        for name, text in modules.items():
            path = self.folder.joinpath(*name.split("__")).with_suffix(".py")
            path.parent.mkdir(exist_ok=True)
            if path.parent != self.folder:
                (path.parent / "__init__.py").touch()
            path.write_text("import os, taskq\n" + text)

    def start(self, *command: str, log: Any = None, **environment: str) -> subprocess.Popen[bytes]:
        """Starts Python with these arguments; what it says goes to `log()`."""
        number = len(self._programs)
        with (self.folder / f"log{number}").open("wb") as file:
            program = warm.Popen(
                [sys.executable, *command],
                cwd=self.folder,
                env={
                    **{key: value for key, value in os.environ.items() if "TASKQ" not in key},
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
        """What a program has said."""
        count = len(self._programs)
        return (self.folder / f"log{number % count}").read_text("utf-8", "replace")

    def submit(self, name: str, *arguments: Any, **options: Any) -> taskq.Handle:
        """Submits a task by its name."""

        def function(*given: Any) -> None:
            """Is never called here."""

        known = self._app.tasks.get(name) or self._app.task(name=name, max_retries=0)(function)
        return known.options(**options).submit(*arguments)

    def result(self, name: str, *arguments: Any, **options: Any) -> Any:
        """What a task returned."""
        return self.submit(name, *arguments, **options).result(timeout=30)

    def running(self, name: str, *arguments: Any, **options: Any) -> taskq.Handle:
        """A task whose run has begun: it makes the file `begun`."""
        (self.folder / "begun").unlink(missing_ok=True)
        handle = self.submit(name, *arguments, **options)
        until((self.folder / "begun").exists)
        return handle

    def close(self) -> None:
        # In order, so that the cluster forgets the workers: other tests look at all of them.
        for number, patience_secs in (
            (signal.SIGTERM, 0.2),
            (signal.SIGTERM, 8),
            (signal.SIGKILL, 5),
        ):
            for program in self._programs:
                program.send_signal(number)
            deadline = time.monotonic() + patience_secs
            while any(one.poll() is None for one in self._programs):
                if time.monotonic() > deadline:
                    break
                time.sleep(0.05)
        self._app.close()
        self.client.close()


def processes(*arguments: str) -> list[int]:
    """The processes that run with these arguments."""
    wanted = "\0".join(arguments).encode() + b"\0"
    return [int(path.parent.name) for path in _command_lines() if _read(path) == wanted]


def _command_lines() -> Iterator[Path]:
    return Path("/proc").glob("[0-9]*/cmdline")


def _read(path: Path) -> bytes:
    try:
        return path.read_bytes()
    except OSError:
        return b""
