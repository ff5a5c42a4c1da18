"""Provides `laptop`, which runs commands on an imitation of another system, or on Linux itself."""

import json
import shutil
import subprocess
import sys
import tomllib
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from tests.integration.examples.conftest import ROOT, Started
from tests.nodes import clean_environment

SCRIPTS = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["scripts"]
FREE_PORTS = {
    f"TASKQ_{name}": "0"
    for name in ("BROKER__PORT", "API__REST_PORT", "API__GRPC_PORT", "MONITORING__PROMETHEUS_PORT")
}


class Laptop:
    """A working folder on `system`, which is a value of `sys.platform`.

    `library` is a folder on PYTHONPATH.
    """

    def __init__(self, system: str, home: Path) -> None:
        self.folder = home / "app"
        self.library = home / "library"
        self._scripts = home / "bin"
        for folder in (self.folder, self.library, self._scripts):
            folder.mkdir()
        for name, entry_point in SCRIPTS.items():  # as an installer writes them
            module, function = entry_point.split(":")
            (self._scripts / name).write_text(f"from {module} import {function}\n{function}()")
        self.environment = clean_environment(FREE_PORTS | {"PYTHONPATH": str(self.library)})
        for name in ("TASKQ_API__ENABLE_REST", "TASKQ_API__ENABLE_GRPC"):
            self.environment.pop(name, None)
        if system != "linux":
            imitation = Path(__file__).with_name("other_system.py")
            shutil.copy(imitation, self.library / "sitecustomize.py")
            self.environment |= {"IMITATED_SYSTEM": system, "TASKQ_BUILD": "pure"}
        self._started: list[Started] = []

    def start(self, command: str) -> Started:
        """Starts a command."""
        started = Started(self._words(command), self.folder, self.environment)
        self._started.append(started)
        return started

    def serve(self, command: str) -> tuple[Started, dict[str, Any]]:
        """Starts `taskq up` or `taskq dev` with an app. Returns it with its event "ready"."""
        started = self.start(f"{command} --json --concurrency=1")
        started.printed("Tasks: ")
        [ready] = [line for line in started.log.splitlines() if '"ready"' in line]
        return started, json.loads(ready)

    def run(self, command: str) -> subprocess.CompletedProcess[str]:
        """Runs a command until it exits."""
        return subprocess.run(
            self._words(command),
            cwd=self.folder,
            env=self.environment,
            capture_output=True,
            text=True,
            timeout=55,
        )

    def close(self) -> None:
        """Ends the commands that still run."""
        for started in self._started:
            started.end()

    def _words(self, command: str) -> list[str]:
        program, *arguments = command.split()
        script = [] if program == "python" else [str(self._scripts / program)]
        return [sys.executable, *script, *arguments]


@pytest.fixture
def laptop(tmp_path: Path) -> Iterator[Callable[[str], Laptop]]:
    """Returns a function that sets up the test's one laptop."""
    laptops: list[Laptop] = []

    def set_up(system: str) -> Laptop:
        laptops.append(Laptop(system, tmp_path))
        return laptops[0]

    yield set_up
    for created in laptops:
        created.close()
