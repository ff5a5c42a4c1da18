"""Runs a worker and a client of the earlier version during an upgrade; see `earlier_app`."""

import asyncio
import os
import signal
import subprocess
import sys
from collections import Counter
from collections.abc import Mapping
from pathlib import Path

from chaos.history import Final
from chaos.live import earlier_app
from chaos.live.readout import leave_out

LOOK_SECS = 0.02
WAIT_SECS = 60.0


class Stalled(Exception):
    """The programs of the earlier version finish no workflow. The message ends with their log."""


class EarlierLoad:
    """Call `start`, then `finish`, and always `close`. `variables` select the version."""

    def __init__(self, url: str, home: Path, variables: Mapping[str, str]) -> None:
        self.seen: Counter[str] = Counter()
        self._home = home / "earlier"
        self._variables = {**os.environ, **variables, "TASKQ_URL": url}
        self._programs: dict[str, subprocess.Popen[bytes]] = {}

    def start(self) -> None:
        """Starts the worker and the client."""
        self._home.mkdir()
        for name in (earlier_app.TOKENS_FILE, earlier_app.FINISHED_FILE):
            (self._home / name).touch()
        with (self._home / "log").open("ab") as log:
            for role in ("client", "worker"):
                command = [sys.executable, "-P", "-Xfaulthandler", earlier_app.__file__, role]
                self._programs[role] = subprocess.Popen(
                    command, cwd=self._home, env=self._variables, stdout=log, stderr=log
                )

    async def progress(self) -> None:
        """Waits until another workflow has finished. Raises Stalled."""
        count_before = self._finished_count()
        deadline = asyncio.get_running_loop().time() + WAIT_SECS
        while self._finished_count() == count_before:
            has_exited = any(program.poll() is not None for program in self._programs.values())
            if has_exited or asyncio.get_running_loop().time() > deadline:
                raise Stalled((self._home / "log").read_text(errors="replace")[-2000:])
            await asyncio.sleep(LOOK_SECS)

    async def finish(self) -> list[str]:
        """Lets the last workflow end, stops both programs, and returns the broken promises."""
        await self.progress()
        violations = []
        for role, program in self._programs.items():
            program.terminate()
            try:
                exit_code = await asyncio.to_thread(program.wait, WAIT_SECS)
            except subprocess.TimeoutExpired:
                program.send_signal(signal.SIGABRT)  # writes its stacks to the log
                exit_code = await asyncio.to_thread(program.wait)
            if exit_code != 0:
                violations.append(f"compatible: the earlier {role} has exited with {exit_code}")
        self.seen["workflows of the earlier version"] = self._finished_count()
        return violations

    def close(self) -> None:
        """Kills the programs that still run."""
        for program in self._programs.values():
            program.kill()
            program.wait()

    def leave_out(self, final: Final) -> None:
        """Takes this load out of a read-out, because the checkers do not know its calls."""
        tokens = (self._home / earlier_app.TOKENS_FILE).read_text().split()
        leave_out(final, earlier_app.QUEUE, map(int, tokens))

    def _finished_count(self) -> int:
        return len((self._home / earlier_app.FINISHED_FILE).read_text().split())
