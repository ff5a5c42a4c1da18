"""Starts nodes and commands quickly, by forking a process that has already imported their code.

A fresh node needs 1.1 s of CPU time to start, and a forked node needs 0.1 s. `Popen` and `run`
replace their counterparts in `subprocess`. Tests of start-up itself, such as early signals or
imports, must use `subprocess`.

The fork goes through an intermediate process that exits at once. The test process then adopts the
node, so it can wait for, stop and kill the node like any other child.
"""

from __future__ import annotations

import atexit
import ctypes
import functools
import gc
import inspect
import json
import os
import runpy
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any

ROOT = Path(__file__).parents[2]
REQUEST_SIZE_MAX = 1 << 20
# Of prctl: whether orphans below this process become its children.
SET_CHILD_SUBREAPER = 36
FORKED_MODULES = ("cluster", "taskq.cli")
# An interpreter reads these at its start, so another value needs a new one.
READ_AT_START = ("LD_PRELOAD", "PYTHONPATH", "TASKQ_BUILD")
_OURS = {name: os.environ.get(name) for name in READ_AT_START}


class Popen(subprocess.Popen):
    """As `subprocess.Popen`. `python -m MODULE` is forked, in a session of its own, for the modules
    that are imported already. The working folder is not on its `sys.path`, as with `-P`."""

    def _execute_child(self, *given: Any) -> None:
        execute = super()._execute_child
        told = inspect.signature(execute).bind(*given).arguments
        environment = dict(os.environ if told["env"] is None else told["env"])
        words = [str(word) for word in told["args"] if word != "-P"]
        if not _is_imported(words, environment):
            execute(*given)
            return
        folder = os.path.abspath(told["cwd"] or ".")
        request = {"arguments": words[2:], "environment": environment, "folder": folder}
        ends = [told[name] for name in ("p2cread", "c2pwrite", "errwrite")]
        files = [number if end == -1 else end for number, end in enumerate(ends)]
        with _lock:
            _adopt(True)
            try:
                socket.send_fds(_parent(), [json.dumps(request).encode()], files)
                self.pid = int(_parent().recv(20))
            finally:
                _adopt(False)
        self._child_created = True
        pipes = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
        self._close_pipe_fds(*(told[name] for name in pipes))


def _is_imported(words: Sequence[str], environment: Mapping[str, str]) -> bool:
    read = {name: environment.get(name) for name in READ_AT_START}
    if read["PYTHONPATH"] == str(ROOT) and _OURS["PYTHONPATH"] is None:
        read["PYTHONPATH"] = None
    return read == _OURS and words[:3] in ([sys.executable, "-m", one] for one in FORKED_MODULES)


def run(
    module: str,
    *arguments: str,
    folder: Path | None,
    environment: Mapping[str, str],
    stdin: str = "",
    timeout: float,
) -> subprocess.CompletedProcess[str]:
    """Runs `python -P -m MODULE ARGUMENTS` to its end, as `subprocess.run` does."""
    command = [sys.executable, "-P", "-m", module, *arguments]
    return run_command(command, folder, environment, stdin=stdin, timeout=timeout)


def run_command(
    command: Sequence[str],
    folder: Path | None,
    environment: Mapping[str, str],
    *,
    stdin: str = "",
    timeout: float,
) -> subprocess.CompletedProcess[str]:
    """As `run`, for any command. It is forked if it can be."""
    with TemporaryFile() as given, TemporaryFile() as out, TemporaryFile() as told:
        given.write(stdin.encode())
        given.seek(0)
        process = Popen(command, cwd=folder, env=environment, stdin=given, stdout=out, stderr=told)
        try:
            code = process.wait(timeout)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
            raise
        for one in (out, told):
            one.seek(0)
        return subprocess.CompletedProcess(command, code, out.read().decode(), told.read().decode())


_lock = threading.Lock()


def _adopt(orphans: bool) -> None:
    ctypes.CDLL(None).prctl(SET_CHILD_SUBREAPER, int(orphans), 0, 0, 0)


@functools.cache
def _parent() -> socket.socket:
    """The way to the process that forks. It ends when we do, as this end is closed then."""
    ours, its = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    command = [sys.executable, "-m", "tests.integration.warm", str(its.fileno())]
    subprocess.Popen(command, cwd=ROOT, pass_fds=[its.fileno()], start_new_session=True)
    its.close()
    atexit.register(ours.close)
    return ours


# --- the process that forks -----------------------------------------------------------------------


def serve(requests: socket.socket) -> list[str]:
    """Forks a node for each request. Returns in the node alone: its module and arguments."""
    while True:
        request, files, _, _ = socket.recv_fds(requests, REQUEST_SIZE_MAX, 3)
        if not request:
            os._exit(0)
        told, tells = os.pipe()
        between = os.fork()
        if not between:
            pid = os.fork()
            if not pid:
                return _become(json.loads(request), files)
            os.write(tells, str(pid).encode())
            os._exit(0)
        os.waitpid(between, 0)  # from now on the node is the child of whoever asked
        requests.send(os.read(told, 20))
        for one in (told, tells, *files):
            os.close(one)


def _become(request: dict[str, Any], files: list[int]) -> list[str]:
    os.setsid()
    for number, file in enumerate(files):
        os.dup2(file, number)
    os.closerange(3, 256)
    os.chdir(request["folder"])
    os.environ.clear()
    os.environ.update(request["environment"])
    time.tzset()
    arguments: list[str] = request["arguments"]
    return arguments


def _hide(spared: Mapping[str, object]) -> None:
    """Python takes all modules apart at its exit, for which a fork must copy every shared page.
    This keeps the modules in `spared` whole. Those of a test's app end as usual."""
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(spared))
    for name in spared:
        sys.modules.pop(name, None)


if __name__ == "__main__":
    packages: dict[str, object] = {}
    atexit.register(_hide, packages)  # before the imports, so that it runs after their handlers

    from cluster.node import main
    from taskq.cli.main import cli

    for name in cli.list_commands(None):
        cli.get_command(None, name)  # imports it
    for name, imported in sys.modules.items():
        if name != "__main__" and name.partition(".")[0] not in sys.stdlib_module_names:
            packages[name] = imported
    assert threading.active_count() == 1, "a thread would be missing in what is forked"
    gc.collect()
    gc.freeze()
    module, *sys.argv[1:] = serve(socket.socket(fileno=int(sys.argv[1])))
    if module == "cluster":
        main()
    runpy.run_module(module, run_name="__main__", alter_sys=True)
