"""Controls a worker process, and a caller process that runs loads on request."""

import json
import os
import subprocess
import tempfile
from collections.abc import Mapping, Sequence
from contextlib import ExitStack
from pathlib import Path
from subprocess import PIPE
from typing import Any

from bench.peers.loads import Figures
from bench.peers.system import kill

# Variables that would lead a program to other servers than those that were started for it.
_NOT_INHERITED = ("CELERY_", "DBOS", "TEMPORAL_", "TASKQ_URL", "TASKQ_APP_URL")


class RunningProgram:
    """The processes run in `folder` until `stack` closes. `worker` is empty if the caller does the
    work itself."""

    def __init__(
        self,
        stack: ExitStack,
        folder: Path,
        caller: Sequence[str],
        worker: Sequence[str],
        variables: Mapping[str, str],
    ) -> None:
        def start(command: Sequence[str], **streams: Any) -> subprocess.Popen[bytes]:
            process = subprocess.Popen(
                command, cwd=folder, env=environment, stderr=self._log, **streams
            )
            stack.enter_context(process)
            stack.callback(kill, process)
            return process

        environment = {k: v for k, v in os.environ.items() if not k.startswith(_NOT_INHERITED)}
        environment |= variables
        self._log = stack.enter_context(tempfile.TemporaryFile())  # noqa: SIM115  # `stack` closes it
        self.caller = start(caller, stdin=PIPE, stdout=PIPE)
        self.worker_pids = [start(worker, stdout=self._log).pid] if worker else []

    def run(self, load: str) -> Figures:
        """The figures of one run of a load."""
        assert self.caller.stdin is not None
        assert self.caller.stdout is not None
        self.caller.stdin.write(f"{load}\n".encode())
        self.caller.stdin.flush()
        if not (answer := self.caller.stdout.readline()):
            self._log.seek(0)
            said = self._log.read()[-3000:].decode(errors="replace")
            raise RuntimeError(f"the program has failed:\n{said}")
        return dict(json.loads(answer))
