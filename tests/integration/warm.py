"""Nodes and commands that are forked from a process which has imported all of them already.

A node that imports takes 1.1 s of a processor until it serves, one that is forked 0.1 s, and the
tests start many. `start` stands in for `subprocess.Popen` in `chaos.live.node`, `run` for
`subprocess.run`: what they start is a child of this process, to be waited for, killed and stopped
as any other.

    this process  ->  python -m tests.integration.warm  ->  (ends at once)  ->  node
          ^-------------- the node's parent: we adopt it ---------------------------'
"""

from __future__ import annotations

import ctypes
import functools
import gc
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
# Another library in front of libc, or another version of the sources, needs a new interpreter.
_READ_AT_START = {name: os.environ.get(name) for name in ("LD_PRELOAD", "PYTHONPATH")}


def start(
    command: Sequence[str],
    *,
    stdout: Any,
    stderr: Any,
    env: Mapping[str, str],
    start_new_session: bool,
) -> subprocess.Popen[bytes]:
    """As `subprocess.Popen` for `python -m MODULE`, in a session of its own."""
    assert start_new_session
    python, option, *arguments = command
    anew = any(env.get(name) != value for name, value in _READ_AT_START.items())
    if anew or (python, option) != (sys.executable, "-m"):
        return subprocess.Popen(
            command, stdout=stdout, stderr=stderr, env=env, start_new_session=True
        )
    files = [one if isinstance(one, int) else one.fileno() for one in (stdout, stderr)]
    with open(os.devnull, "rb") as nothing:
        return _forked(command, arguments, env, os.getcwd(), [nothing.fileno(), *files])


def run(
    module: str,
    *arguments: str,
    folder: Path,
    environment: Mapping[str, str],
    stdin: str = "",
    timeout: float,
) -> subprocess.CompletedProcess[str]:
    """Runs `python -P -m MODULE ARGUMENTS` to its end, as `subprocess.run` does."""
    with TemporaryFile() as given, TemporaryFile() as out, TemporaryFile() as told:
        given.write(stdin.encode())
        given.seek(0)
        command = [module, *arguments]
        files = [one.fileno() for one in (given, out, told)]
        process = _forked(command, command, environment, str(folder), files)
        try:
            code = process.wait(timeout)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
            raise
        for one in (out, told):
            one.seek(0)
        return subprocess.CompletedProcess(command, code, out.read().decode(), told.read().decode())


def _forked(
    command: Sequence[str],
    arguments: Sequence[str],
    environment: Mapping[str, str],
    folder: str,
    files: Sequence[int],
) -> subprocess.Popen[bytes]:
    request = {"arguments": arguments, "environment": dict(environment), "folder": folder}
    with _lock:
        _adopt(True)
        try:
            socket.send_fds(_parent(), [json.dumps(request).encode()], files)
            pid = int(_parent().recv(20))
        finally:
            _adopt(False)
    return _child(command, pid)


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
    return ours


def _child(command: Sequence[str], pid: int) -> subprocess.Popen[bytes]:
    """What `Popen` would be after it had started the process."""
    made: Any = subprocess.Popen.__new__(subprocess.Popen)
    made.args, made.pid, made.returncode = command, pid, None
    made.stdin = made.stdout = made.stderr = None
    made._child_created, made._waitpid_lock = True, threading.Lock()
    made._sigint_wait_secs = 0.25
    return made  # type: ignore[no-any-return]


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


if __name__ == "__main__":
    import taskq.cli.main  # noqa: F401  # for what is forked
    from cluster.node import main

    assert threading.active_count() == 1, "a thread would be missing in what is forked"
    gc.collect()
    gc.freeze()
    module, *sys.argv[1:] = serve(socket.socket(fileno=int(sys.argv[1])))
    if module == "cluster.node":
        main()
    runpy.run_module(module, run_name="__main__", alter_sys=True)
