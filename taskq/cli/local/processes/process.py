"""Starts and stops the child processes of `taskq up`, `taskq dev` and `taskq demo`.

Each child runs in its own session, so that Ctrl-C in the terminal reaches only the parent. The
parent then stops its children in order. If the parent is killed, the children exit by themselves.
"""

import contextlib
import importlib.util
import json
import os
import signal
import subprocess
import sys
import time
from collections.abc import Mapping, Sequence
from pathlib import Path
from typing import IO, Any, NamedTuple

from taskq.cli.command import Failure
from taskq.cli.local.processes import signal_pipe
from taskq.cli.local.processes.orphans import register_child
from taskq.cli.local.processes.working_folder import WorkingFolder
from taskq.cli.node_package import import_node_package
from taskq.cli.terminal.quantity import list_text
from taskq.compiled.choice import ROOT
from taskq.installation import install_command

# A node checks its data folder at start-up, which takes a while if the folder is large.
READY_TIMEOUT_SECS = 120.0
# How long a child may take to exit before it is killed.
STOP_TIMEOUT_SECS = 15.0
POLL_SECS = 0.02
LOCAL_HOST = "127.0.0.1"
# Maps each package of the `broker` extra to the module that it provides.
BROKER_MODULES = {
    "plyvel": "plyvel_next" if importlib.util.find_spec("plyvel_next") else "plyvel",
    "pysyncobj": "pysyncobj",
    "pydantic": "pydantic",
    "pyyaml": "yaml",
    "structlog": "structlog",
    "cryptography": "cryptography",
    "google-crc32c": "google_crc32c",
    "prometheus-client": "prometheus_client",
    "zlib-ng": "zlib_ng",
}

# The program that each child runs with `python -c`. Its steps are:
# 1. Read the parameters from the last argument, which is a JSON list.
# 2. Append `path` to `sys.path` if `extend` is true. Otherwise replace `sys.path` with `path`.
# 3. Import taskq and call `gc.freeze`, so that garbage collection skips taskq's modules.
#    Under the name `tq-broker`, that import loads neither the client nor the app.
# 4. Call the function in `../child.py` that `entry` names.
_BOOT = (
    "import gc, json, sys; gc.disable(); "
    "extend, path, entry, parent, arguments, scratch = json.loads(sys.argv.pop()); "
    "sys.path[:] = (sys.path if extend else []) + path; "
    "sys.argv[0] = 'tq-broker' if entry == 'broker' else sys.argv[0]; "
    "from taskq.cli.local import child; "
    "gc.freeze(); gc.enable(); "
    "getattr(child, entry)(parent, arguments, scratch)"
)


def can_run_node() -> bool:
    """Returns whether a node can run on this operating system."""
    import_node_package()
    from cluster import system

    return system.can_run_node()


def require_broker(command_name: str) -> None:
    """Prepares for imports from `cluster`. Raises Failure if no node can run here."""
    if not can_run_node():
        from cluster.system import NEEDS_UNIX

        raise Failure(f"`taskq {command_name}` {NEEDS_UNIX}")
    require_broker_packages(command_name)


def require_broker_packages(command_name: str) -> None:
    """Works like `require_broker`, for a command that needs neither a node nor a data folder."""
    import_node_package()
    missing = [
        name for name, module in BROKER_MODULES.items() if importlib.util.find_spec(module) is None
    ]
    if missing:
        raise Failure(
            f"`taskq {command_name}` needs the broker, and {list_text(missing)} "
            f"{'is' if len(missing) == 1 else 'are'} not installed: {install_command('broker')}"
        )


class Program:
    """Controls a child process that has been started. `log` is the file with its output, if any."""

    def __init__(self, process: subprocess.Popen[bytes], log: Path | None = None) -> None:
        self._process = process
        self.log = log
        register_child(process)

    @property
    def pid(self) -> int:
        return self._process.pid

    @property
    def status(self) -> int | None:
        """The exit status, or None while the process is running."""
        return self._process.poll()

    def reap(self) -> None:
        """Collects the exit status if the process has exited, so that no zombie remains."""
        self._process.poll()

    def wait(self) -> int:
        """Waits until the process exits, and returns its exit status.

        This polls instead of blocking. If a signal arrived just before a blocking call, Python
        would not run its handler until the call returned.
        """
        while (code := self._process.poll()) is None:
            time.sleep(0.1)
        return code

    def terminate(self) -> None:
        """Sends SIGTERM if the process is still running."""
        if self._process.stdin is not None:
            signal_pipe.send(self._process.stdin, signal.SIGTERM)
        elif self._process.poll() is None:
            self._process.terminate()

    def interrupt(self) -> None:
        """Sends SIGINT. On Windows, only a worker can receive it."""
        if self._process.stdin is not None:
            signal_pipe.send(self._process.stdin, signal.SIGINT)
        elif sys.platform != "win32":
            self._process.send_signal(signal.SIGINT)

    def kill(self) -> None:
        """Kills the process immediately."""
        self._process.kill()

    def stop(self, timeout_secs: float = STOP_TIMEOUT_SECS) -> None:
        """Sends SIGTERM, and kills the process if it has not exited after `timeout_secs`."""
        self.terminate()
        try:
            self._process.wait(timeout_secs)
        except subprocess.TimeoutExpired:
            self._process.kill()
            self._process.wait()

    def last_words(self, count: int = 15) -> str:
        """Returns the last `count` lines of the log, indented for use in an error message."""
        if self.log is None or not self.log.exists():
            return ""
        lines = self.log.read_text(errors="replace").splitlines()
        return "\n".join("    " + line for line in lines[-count:])


class ChildProcess(Program):
    """Starts a node or a worker as a child process.

    - `entry`: the function in `../child.py` to run, either "broker" or "worker".
    - `arguments`: the child's command line.
    - `log`: the file for the child's output. By default, output goes to standard error.
    - `scratch`: a temporary folder that a broker removes if this process is killed.
    - `environment`: additional environment variables.
    - `output`: the stream for the child's standard output, if there is no `log`.
    - `folder`: the working folder. If it is given, the child uses the Python environment that is
      currently deployed there, which may be newer than this process's environment.
    """

    def __init__(
        self,
        entry: str,
        arguments: Sequence[str],
        log: Path | None,
        scratch: Path | None = None,
        environment: Mapping[str, str] | None = None,
        output: IO[str] | None = None,
        folder: WorkingFolder | None = None,
    ) -> None:
        self.python = folder.python() if folder else sys.executable
        if folder:
            # A deploy may have added packages, so the child keeps its own `sys.path`. It appends
            # only the folder that contains taskq (`ROOT`), as located in the current deploy.
            path = [folder.follow(ROOT)]
        else:
            path = sys.path
        keeps_own_path = bool(folder)
        boot = [keeps_own_path, path, entry, os.getpid(), list(arguments), str(scratch or "")]
        variables = dict(os.environ)
        if folder:
            variables.update(folder.variables())
        variables.update(environment or {})
        has_signal_pipe = signal_pipe.IS_NEEDED and entry == "worker"
        with contextlib.ExitStack() as open_files:
            log_file: IO[bytes] | None = None
            if log is not None:
                log_file = open_files.enter_context(log.open("ab"))
            process = subprocess.Popen(
                [self.python, "-P", "-c", _BOOT, json.dumps(boot)],
                stdin=subprocess.PIPE if has_signal_pipe else subprocess.DEVNULL,
                stdout=log_file or output or sys.stderr,
                stderr=log_file,
                env=variables,
                cwd=folder.path if folder else None,
                start_new_session=True,
                # Windows has no sessions. There, this flag keeps Ctrl-C away from the child.
                creationflags=getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0),
            )
        super().__init__(process, log)


class Member(NamedTuple):
    """The Raft settings of one node in a local cluster."""

    node_id: str
    raft_port: int
    peers: str  # All members, in the form "node1=127.0.0.1:7001,node2=127.0.0.1:7002".
    secret: str  # The shared secret with which the nodes authenticate each other.

    def settings(self) -> dict[str, Any]:
        """Returns the settings for the node's command line.

        The secret is omitted, because other users can read a command line.
        """
        return {
            "raft.enabled": "true",
            "raft.node_id": self.node_id,
            "raft.port": self.raft_port,
            "raft.peers": self.peers,
        }


class NodeProcess(ChildProcess):
    """A child process that runs a node.

    `settings` maps names such as "broker.port" to values, which override the `config` file and the
    environment. `address` and `url` are valid after `wait_ready` has returned.
    """

    def __init__(
        self,
        name: str,
        scratch: Path,
        settings: Mapping[str, object],
        *,
        config: Path | None = None,
        log: Path | None = None,
        environment: Mapping[str, str] | None = None,
        remove_scratch: bool = False,
        folder: WorkingFolder | None = None,
    ) -> None:
        self.name = name
        self.address = ""
        # On a restart, `scratch` may be gone, because the system removes old temporary files.
        scratch.mkdir(mode=0o700, exist_ok=True)
        self._ready_file = scratch / f"{name}.json"
        # The node creates this file when it is ready, so remove any file left by a killed node.
        self._ready_file.unlink(missing_ok=True)
        arguments = [f"--set={path}={value}" for path, value in settings.items()]
        arguments += ["--ready-file", str(self._ready_file)]
        if config:
            arguments.append(f"--config={config}")
        folder_to_remove = scratch if remove_scratch else None
        super().__init__("broker", arguments, log, folder_to_remove, environment, folder=folder)

    def wait_ready(self) -> dict[str, Any]:
        """Waits until the node is listening, and returns the content of its ready file.

        The result has a "host:port" address under keys such as "broker", "monitoring" and "rest",
        and the process id under "pid". Raises Failure if the node exits or takes too long.
        """
        subject = "The broker" if self.name == "broker" else self.name
        deadline = time.monotonic() + READY_TIMEOUT_SECS
        while not self.is_ready():
            if self.status is not None:
                log_tail = self.last_words()
                raise Failure(
                    f"{subject} did not start (exit {self.status})"
                    + (f":\n{log_tail}" if log_tail else ".")
                )
            if time.monotonic() > deadline:
                raise Failure(f"{subject} was not ready within {READY_TIMEOUT_SECS:.0f} s.")
            time.sleep(POLL_SECS)
        addresses: dict[str, Any] = json.loads(self._ready_file.read_text())
        self.address = addresses["broker"]
        return addresses

    def is_ready(self) -> bool:
        """Returns whether the node has started listening."""
        return self._ready_file.exists()

    @property
    def url(self) -> str:
        return f"taskq://{self.address}"


def local_node(
    data: Path,
    scratch: Path,
    port: int,
    *,
    log: Path | None = None,
    log_level: str = "info",
    monitoring_port: int = 0,
    rest_port: int | None = None,
    grpc_port: int | None = None,
    remove_scratch: bool = False,
    member: Member | None = None,
) -> NodeProcess:
    """Starts a node that only this machine can reach.

    The node is part of a cluster if `member` is given. A port of 0 selects any free port. If
    `rest_port` or `grpc_port` is None, that API is disabled.
    """
    settings = {
        "broker.host": LOCAL_HOST,
        "broker.port": port,
        "monitoring.host": LOCAL_HOST,
        "monitoring.prometheus_port": monitoring_port,
        "monitoring.json_logging": "false",
        "monitoring.log_level": log_level,
        "persistence.data_dir": data.absolute(),
    }
    if rest_port is None:
        settings["api.enable_rest"] = "false"
    else:
        settings |= {"api.host": LOCAL_HOST, "api.rest_port": rest_port}
    if grpc_port is None:
        settings["api.enable_grpc"] = "false"
    else:
        settings |= {"api.host": LOCAL_HOST, "api.grpc_port": grpc_port}
    environment = {}
    if member is not None:
        settings |= member.settings()
        environment["TASKQ_RAFT__SECRET"] = member.secret
    name = "broker" if member is None else member.node_id
    return NodeProcess(
        name, scratch, settings, log=log, environment=environment, remove_scratch=remove_scratch
    )
