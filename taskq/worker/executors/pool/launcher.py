"""Starts the processes of a worker's pool.

`Spawner` starts a new Python interpreter for each process. The other `Launcher`, in
`taskq/worker/preload/`, forks them instead.
"""

import asyncio
import json
import logging
import os
import sys
from collections.abc import Callable, Coroutine
from typing import Any, Protocol

from taskq.client.runtime.green import watch_children_cooperatively
from taskq.compiled.choice import ROOT
from taskq.functions.target import Target, WorkerError
from taskq.worker.executors.runtime.started_programs import MARK_VARIABLE

_log = logging.getLogger("taskq.worker")

# The start-up code of a pool process. While taskq is imported, the app's search path comes last in
# `sys.path`, so that an app file such as `queue.py` cannot shadow a standard module.
# `gc.freeze` excludes the imported objects from all later garbage collections.
_BOOT = (
    "import gc; gc.disable(); "
    "import sys, json; root, path, parent, target, stacks = json.loads(sys.argv[1]); "
    "sys.argv[1:] = []; "
    "sys.path[:0] = [root]; sys.path += path; "
    "from taskq.worker.executors.child import main; "
    "gc.freeze(); gc.enable(); main(parent, path, target, stacks)"
)


def run_with_subprocesses(main: Coroutine[Any, Any, None]) -> None:
    """Works like `asyncio.run`, on an event loop that can start processes.

    On Windows, only the proactor loop can. Apps that use psycopg or Daphne choose another default.
    """
    proactor_loop = getattr(asyncio, "ProactorEventLoop", None)
    if proactor_loop is None:
        asyncio.run(main)
        return
    with asyncio.Runner(loop_factory=proactor_loop) as runner:
        runner.run(main)


class Launcher(Protocol):
    """Starts pool processes. Every method is called on the worker's loop."""

    # Names the app in errors.
    title: str
    # Whether the processes are forked. Forking is cheap, so the pool then starts them on demand.
    is_forking: bool

    def open(self, on_lost: Callable[[WorkerError], None]) -> None:
        """Prepares the launcher. It will call `on_lost` if it can no longer start processes."""

    async def launch(
        self, protocol: asyncio.SubprocessProtocol, mark: str, stacks: int | None
    ) -> None:
        """Starts a process that leads a process group, and connects it to `protocol`.

        `mark` is put in the process's environment, so that any subprocesses can be found later.
        The process inherits the file descriptor `stacks`, if there is one (`stack_dump.py`).
        Raises WorkerError or OSError.
        """

    def child_pids(self) -> list[int]:
        """Returns the ids of the launcher's own helper processes."""

    async def close(self) -> None:
        """Frees the launcher's resources. Call it after all pool processes have exited."""


class Spawner:
    """Starts new interpreters, each of which imports `target`.

    They inherit none of the worker's sockets or locks. This works on every operating system.
    `warning` is logged by `open`, because the worker has not set up its log before that.
    """

    is_forking = False

    def __init__(self, target: Target, warning: str = "") -> None:
        self._warning = warning
        self.title = str(target)
        self._target = target

    def open(self, on_lost: Callable[[WorkerError], None]) -> None:
        """Prepares the loop for child processes."""
        if self._warning:
            _log.warning("%s", self._warning)
        watch_children_cooperatively(asyncio.get_running_loop())

    async def launch(
        self, protocol: asyncio.SubprocessProtocol, mark: str, stacks: int | None
    ) -> None:
        """Starts an interpreter, and connects its pipes to `protocol`."""
        await asyncio.get_running_loop().subprocess_exec(
            lambda: protocol,
            sys.executable,
            "-P",  # do not prepend the working directory to `sys.path`
            "-c",
            _BOOT,
            json.dumps([ROOT, sys.path, os.getpid(), self._target, stacks]),
            stderr=None,
            pass_fds=() if stacks is None else (stacks,),
            env={**os.environ, MARK_VARIABLE: mark},
            # A separate session keeps the terminal's Ctrl-C away from the process. It also lets the
            # worker kill a cancelled task together with its subprocesses.
            start_new_session=sys.platform != "win32",
        )

    def child_pids(self) -> list[int]:
        """Returns an empty list, because there are no helper processes."""
        return []

    async def close(self) -> None:
        """Does nothing, because there are no resources to free."""
