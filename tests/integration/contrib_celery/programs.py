"""Runs Celery's commands as subprocesses, and creates an app that communicates with them."""

import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path
from typing import Any

PATIENCE = 120.0


def make_app(url: str) -> Any:
    from celery import Celery

    return Celery(broker=url, backend=url, set_as_current=False, fixups=[])


class Programs:
    """Runs Celery's programs for the app in `shop.py`, in the folder `home`."""

    def __init__(self, home: Path) -> None:
        self.home = home
        self._started: list[subprocess.Popen[bytes]] = []
        shutil.copy(Path(__file__).with_name("shop.py"), home)
        (home / "runs").touch()

    def start(
        self, url: str, words: str, program: str = "celery -A shop"
    ) -> subprocess.Popen[bytes]:
        """Starts a program with the arguments in `words`. A failed test shows its output."""
        environment = {**os.environ, "CELERY_BROKER_URL": url, "CELERY_RESULT_BACKEND": url}
        environment["TASKQ_URL"] = url
        environment["FLOWER_UNAUTHENTICATED_API"] = "true"
        environment.pop("DJANGO_SETTINGS_MODULE", None)
        command = [sys.executable, "-m", *program.split(), *words.split()]
        process = subprocess.Popen(command, cwd=self.home, env=environment, start_new_session=True)
        self._started.append(process)
        return process

    def runs(self, prefix: str = "") -> list[str]:
        """Returns the words that begin with `prefix`, of those that tasks have recorded."""
        return [word for word, _ in self.timed_runs(prefix)]

    def timed_runs(self, prefix: str) -> list[tuple[str, float]]:
        """Returns the same words as `runs`, each with the time when it was recorded."""
        lines = [line.split() for line in (self.home / "runs").read_text().split("\n")[:-1]]
        return [(word, float(when)) for word, when in lines if word.startswith(prefix)]

    def kill(self, process: subprocess.Popen[bytes]) -> None:
        """Kills a program, and the processes of its pool."""
        if process.returncode is None:
            os.killpg(process.pid, signal.SIGKILL)
            process.wait()

    def close(self) -> None:
        for process in self._started:
            self.kill(process)
