"""Starts nodes and commands quickly, by forking a process that has already imported their code.

A fresh node needs 1.1 s of CPU time to start, and a forked node needs 0.1 s. `Popen` and `run`
replace their counterparts in `subprocess`. Tests of start-up itself, such as early signals or
imports, must use `subprocess`.

The fork goes through an intermediate process that exits at once. The test process then adopts the
node, so it can wait for, stop and kill the node like any other child.
"""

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
PID_SIZE_MAX = 20
# The option of prctl that makes a process adopt the orphans among its descendants.
SET_CHILD_SUBREAPER = 36
FORKED_MODULES = ("cluster", "taskq.cli")
# An interpreter reads these variables when it starts, so other values need a new interpreter.
READ_AT_START = ("LD_PRELOAD", "PYTHONPATH", "TASKQ_BUILD")
_VALUES_AT_START = {name: os.environ.get(name) for name in READ_AT_START}


class Popen(subprocess.Popen):
    """A `subprocess.Popen` that forks `python -m MODULE` if the module is in `FORKED_MODULES`.

    A forked process has a session of its own. As with `-P`, its working folder is not on
    `sys.path`.
    """

    def _execute_child(self, *arguments: Any) -> None:
        execute = super()._execute_child
        parameters = inspect.signature(execute).bind(*arguments).arguments
        environment = dict(os.environ if parameters["env"] is None else parameters["env"])
        command = [str(word) for word in parameters["args"] if word != "-P"]
        if not _can_fork(command, environment):
            execute(*arguments)
            return
        folder = os.path.abspath(parameters["cwd"] or ".")
        request = {"arguments": command[2:], "environment": environment, "folder": folder}
        # A stream that is not redirected has the descriptor -1. The child then inherits ours.
        redirections = [parameters[name] for name in ("p2cread", "c2pwrite", "errwrite")]
        streams = [ours if given == -1 else given for ours, given in enumerate(redirections)]
        self.pid = _request_fork(request, streams)
        self._child_created = True
        pipe_names = ("p2cread", "p2cwrite", "c2pread", "c2pwrite", "errread", "errwrite")
        self._close_pipe_fds(*(parameters[name] for name in pipe_names))


def _can_fork(command: Sequence[str], environment: Mapping[str, str]) -> bool:
    """Returns whether a fork would behave like a new interpreter that runs this command."""
    values = {name: environment.get(name) for name in READ_AT_START}
    # The fork server runs in ROOT, so that folder is on its path already.
    if values["PYTHONPATH"] == str(ROOT) and _VALUES_AT_START["PYTHONPATH"] is None:
        values["PYTHONPATH"] = None
    forked_commands = [[sys.executable, "-m", module] for module in FORKED_MODULES]
    return values == _VALUES_AT_START and command[:3] in forked_commands


def run(
    module: str,
    *arguments: str,
    folder: Path | None,
    environment: Mapping[str, str],
    stdin: str = "",
    timeout: float,
) -> subprocess.CompletedProcess[str]:
    """Runs `python -P -m MODULE ARGUMENTS` until it exits, like `subprocess.run`."""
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
    """Runs any command until it exits, like `subprocess.run`. It is forked if possible."""
    with (
        TemporaryFile() as input_file,
        TemporaryFile() as output_file,
        TemporaryFile() as error_file,
    ):
        input_file.write(stdin.encode())
        input_file.seek(0)
        process = Popen(
            command,
            cwd=folder,
            env=environment,
            stdin=input_file,
            stdout=output_file,
            stderr=error_file,
        )
        try:
            code = process.wait(timeout)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
            raise
        output_file.seek(0)
        error_file.seek(0)
        stdout = output_file.read().decode()
        stderr = error_file.read().decode()
        return subprocess.CompletedProcess(command, code, stdout, stderr)


_lock = threading.Lock()


def _request_fork(request: dict[str, Any], streams: list[int]) -> int:
    """Asks the fork server for a process, adopts that process, and returns its id."""
    with _lock:
        _set_adopts_orphans(True)
        try:
            socket.send_fds(_fork_server(), [json.dumps(request).encode()], streams)
            return int(_fork_server().recv(PID_SIZE_MAX))
        finally:
            _set_adopts_orphans(False)


def _set_adopts_orphans(enabled: bool) -> None:
    ctypes.CDLL(None).prctl(SET_CHILD_SUBREAPER, int(enabled), 0, 0, 0)


@functools.cache
def _fork_server() -> socket.socket:
    """Starts the process that forks, and returns a socket to it. It exits when that is closed."""
    our_end, server_end = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)
    command = [sys.executable, "-m", "tests.integration.warm", str(server_end.fileno())]
    subprocess.Popen(command, cwd=ROOT, pass_fds=[server_end.fileno()], start_new_session=True)
    server_end.close()
    atexit.register(our_end.close)
    return our_end


# The rest of this module runs in the fork server.


def serve(requests: socket.socket) -> list[str]:
    """Forks a process for each request.

    It returns only in a forked process, with the module to run and its arguments.
    """
    while True:
        request, streams, _, _ = socket.recv_fds(requests, REQUEST_SIZE_MAX, 3)
        if not request:
            os._exit(0)
        pid_reader, pid_writer = os.pipe()
        intermediate_pid = os.fork()
        if intermediate_pid == 0:
            child_pid = os.fork()
            if child_pid == 0:
                return _set_up_child(json.loads(request), streams)
            os.write(pid_writer, str(child_pid).encode())
            os._exit(0)
        # Once the intermediate process has exited, the test process has adopted the child.
        os.waitpid(intermediate_pid, 0)
        requests.send(os.read(pid_reader, PID_SIZE_MAX))
        for descriptor in (pid_reader, pid_writer, *streams):
            os.close(descriptor)


def _set_up_child(request: dict[str, Any], streams: list[int]) -> list[str]:
    """Gives this process the requested streams, folder and environment. Returns its arguments."""
    os.setsid()
    for standard_descriptor, descriptor in enumerate(streams):
        os.dup2(descriptor, standard_descriptor)
    os.closerange(3, 256)
    os.chdir(request["folder"])
    os.environ.clear()
    os.environ.update(request["environment"])
    time.tzset()
    arguments: list[str] = request["arguments"]
    return arguments


def _keep_modules_at_exit(modules: Mapping[str, object]) -> None:
    """Keeps Python from finalizing these modules when the process exits.

    Finalizing them would make a fork copy every shared page. The modules of a test's app are still
    finalized as usual.
    """
    ctypes.pythonapi.Py_IncRef(ctypes.py_object(modules))
    for name in modules:
        sys.modules.pop(name, None)


if __name__ == "__main__":
    packages: dict[str, object] = {}
    # This is registered before the imports, so that it runs after their exit handlers.
    atexit.register(_keep_modules_at_exit, packages)

    from cluster.node import main
    from taskq.cli.main import cli

    for name in cli.list_commands(None):
        cli.get_command(None, name)  # imports it
    for name, imported in sys.modules.items():
        if name != "__main__" and name.partition(".")[0] not in sys.stdlib_module_names:
            packages[name] = imported
    assert threading.active_count() == 1, "a fork would lose the other threads"
    gc.collect()
    gc.freeze()
    module, *sys.argv[1:] = serve(socket.socket(fileno=int(sys.argv[1])))
    if module == "cluster":
        main()
    runpy.run_module(module, run_name="__main__", alter_sys=True)
