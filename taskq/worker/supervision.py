"""Implements the worker's side of a reload, in which `taskq up` replaces it with a new worker.

    taskq up                              worker
    creates an empty report file    -->   imports the app, runs the start hooks, registers
    reads the first line            <--   appends `Ready`, or `Failed` if it cannot start
    sends SIGHUP to the old worker  -->   retires: claims nothing more, finishes its tasks
    or writes its error file        -->   tells the cluster that the deploy has failed

The two sides may be of different versions of taskq, so a report's fields are only ever added.
In a worker that `taskq up` has not started, the functions here do nothing.
"""

import contextlib
import errno
import json
import os
import re
import socket
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, NamedTuple

from taskq.worker import holdings
from taskq.worker.start_error import start_error_of

# The path of the report file. Pool processes inherit it, so they can report failed start hooks.
REPORT_VARIABLE = "TASKQ_UP_REPORT"
# The process id of `taskq up`.
PARENT_VARIABLE = "TASKQ_UP_PID"
# Set if another worker serves while this one starts.
REPLACEMENT_VARIABLE = "TASKQ_UP_REPLACEMENT"
# Set for a rehearsal, in which the worker imports the app with substitute ports, and then exits.
# This tests whether a port conflict with the old worker is the only obstacle to a reload.
REHEARSAL_VARIABLE = "TASKQ_UP_REHEARSAL"
# With this value, the worker also runs the app's hooks before it exits. 0.6.0 may set another.
REHEARSE_HOOKS = "hooks"
# The id of the node that `taskq up` runs, if other machines may run further nodes.
NODE_VARIABLE = "TASKQ_UP_NODE"

# These exceptions indicate a mistake in the app's code or settings. A start that fails with one of
# them is not blamed on a lock that the old worker holds.
_MISTAKES = (
    SyntaxError,
    ImportError,
    NameError,
    AttributeError,
    TypeError,
    ValueError,
    LookupError,
)

# The parts of a message that may be paths: quoted texts, which may contain spaces, and words.
_PATH_PATTERNS = (r"'([^']+)'", r'"([^"]+)"', r"""[^\s'"`()<>\[\],:;]*[\w-]""")

# The ports that this worker shares with its replacement.
_shared_ports: set[int] = set()
# The ports that the app has found in use during a rehearsal.
_refused_ports: set[int] = set()
_retirement_callbacks: list[Callable[[], None]] = []
# Whether the user has set --graceful-shutdown-timeout. Otherwise a retiring worker has no timeout.
limits_retirement = False


class Ready(NamedTuple):
    """Reports that the worker is about to claim tasks, and which resources its app holds."""

    holds_port: bool = False
    # The paths of the files on which it holds an exclusive lock.
    locked_files: tuple[str, ...] = ()
    # The TCP and UDP ports on which it listens.
    ports: tuple[int, ...] = ()


class Failed(NamedTuple):
    """Reports that the worker cannot start, and whether the old worker may be the cause."""

    is_port_in_use: bool = False
    # Whether the exception could have been caused by a lock conflict.
    may_be_locked_out: bool = False
    # The path of a file, such as a pid file, that the app could not create because it exists.
    existing_file: str = ""
    # Whether the exception is the one with which the system refuses a file lock.
    was_refused_lock: bool = False
    # The ports that were in use. Only a rehearsal finds them.
    refused_ports: tuple[int, ...] = ()
    # The error in one line.
    summary: str = ""
    # The error with its traceback.
    details: str = ""
    # The real paths of the existing files that the exception's message names.
    named_files: tuple[str, ...] = ()


def is_reloadable() -> bool:
    """Returns whether this process was started directly by `taskq up`."""
    return os.environ.get(PARENT_VARIABLE) == str(os.getppid())


def is_replacement() -> bool:
    """Returns whether this worker was started to replace a worker that is still running."""
    return is_reloadable() and bool(os.environ.get(REPLACEMENT_VARIABLE))


def begin_rehearsal() -> None:
    """In a rehearsal, gives the app a free port in place of each one that is in use."""
    if not _is_rehearsal():
        return
    bind = socket.socket.bind

    def bind_to_any_port(unbound: socket.socket, address: Any) -> None:
        try:
            bind(unbound, address)
        except OSError as error:
            if error.errno != errno.EADDRINUSE or not isinstance(address, tuple):
                raise
            host, port, *ipv6_fields = address
            _refused_ports.add(port)
            bind(unbound, (host, 0, *ipv6_fields))

    socket.socket.bind = bind_to_any_port  # type: ignore[method-assign, assignment]


def end_rehearsal(run_hooks: Callable[[], None]) -> None:
    """In a rehearsal, reports a port conflict and exits. Call it after importing the app.

    If `taskq up` has asked for the app's hooks, `run_hooks` is called first, and may raise.
    """
    if not _is_rehearsal():
        return
    if os.environ[REHEARSAL_VARIABLE] == REHEARSE_HOOKS:
        run_hooks()
    # The app has started with substitute ports, so the real ports were the only obstacle.
    _append(Failed(is_port_in_use=True, refused_ports=tuple(sorted(_refused_ports))))
    raise SystemExit(0)


def _is_rehearsal() -> bool:
    return is_reloadable() and bool(os.environ.get(REHEARSAL_VARIABLE))


def note_shared_port(port: int) -> None:
    """Records a port on which this worker and its replacement can listen at the same time."""
    _shared_ports.add(port)


def call_at_retirement(callback: Callable[[], None]) -> None:
    """Registers a function to call when the worker retires. The function must not block."""
    _retirement_callbacks.append(callback)


def announce_retirement() -> None:
    """Calls the callbacks of `call_at_retirement`."""
    while _retirement_callbacks:
        _retirement_callbacks.pop()()


def report_ready() -> None:
    """Tells `taskq up` that this worker is ready. Call it before the first task runs."""
    if not is_reloadable():
        return
    held = holdings.of_family(os.getpid(), _shared_ports)
    _append(Ready(held.has_port, tuple(held.locked_files), tuple(held.ports)))


def error_file_of(report_file: Path) -> Path:
    """Returns the file in which `taskq up` tells a worker why its replacement did not start."""
    return report_file.with_suffix(".error")


def deploy_error() -> str:
    """Returns why this worker's replacement did not start, or "" if none has failed."""
    try:
        return error_file_of(Path(os.environ[REPORT_VARIABLE])).read_text("utf-8", "replace")
    except OSError:
        return ""


@contextlib.contextmanager
def reporting_failure() -> Iterator[None]:
    """Tells `taskq up` about an exception that leaves the block."""
    try:
        yield
    except BaseException as error:
        if REPORT_VARIABLE in os.environ:
            _append(failure_of(error))
        raise


def failure_of(error: BaseException) -> Failed:
    """Builds the failure report for an exception and its causes."""
    chain = _chain_of(error)
    # Some libraries, such as pyzmq, have `errno` on exceptions of their own.
    numbers = [getattr(cause, "errno", None) for cause in chain]
    existing_file = ""
    for cause in chain:
        if isinstance(cause, FileExistsError) and isinstance(cause.filename, str | os.PathLike):
            existing_file = os.path.abspath(cause.filename)
    summary, details = start_error_of(chain)
    return Failed(
        is_port_in_use=errno.EADDRINUSE in numbers,
        may_be_locked_out=_may_be_locked_out(chain[-1]),
        existing_file=existing_file,
        was_refused_lock=isinstance(chain[-1], BlockingIOError),
        summary=summary,
        details=details,
        named_files=_files_named_in(str(chain[-1])),
    )


def read_report(path: Path) -> Ready | Failed | None:
    """Returns the first report in the file, or None if there is none yet. Raises OSError.

    Nested `reporting_failure` blocks each append a report, but only the first has the cause.
    """
    line, line_end, _ = path.read_text().partition("\n")
    if not line_end:
        return None
    fields = json.loads(line)
    shape = Ready if fields["report"] == "Ready" else Failed
    # A worker of another version may write fewer fields, or more.
    values: dict[str, Any] = {
        name: tuple(value) if isinstance(value, list) else value
        for name, value in fields.items()
        if name in shape._fields
    }
    return shape(**values)


def _may_be_locked_out(root_cause: BaseException) -> bool:
    """Returns whether a lock conflict could have caused this exception."""
    if isinstance(root_cause, OSError):
        # Some libraries, such as filelock, raise subclasses without an `errno`.
        return root_cause.errno in (errno.EAGAIN, errno.EACCES, None)
    return not isinstance(root_cause, _MISTAKES)


def _files_named_in(message: str) -> tuple[str, ...]:
    """Returns the real paths of the existing files that a message names."""
    names = {name for pattern in _PATH_PATTERNS for name in re.findall(pattern, message)}
    return tuple(sorted({os.path.realpath(name) for name in names if os.path.isfile(name)}))


def _chain_of(error: BaseException) -> list[BaseException]:
    """Returns an exception and its causes, with the root cause last."""
    chain: list[BaseException] = []
    cause: BaseException | None = error
    while cause is not None and cause not in chain:
        chain.append(cause)
        cause = cause.__cause__ or cause.__context__
    return chain


def _append(report: Ready | Failed) -> None:
    line = json.dumps({"report": type(report).__name__, **report._asdict()}) + "\n"
    # The file may be gone, because `taskq up` deletes it after reading the first report.
    with contextlib.suppress(OSError):
        descriptor = os.open(os.environ[REPORT_VARIABLE], os.O_WRONLY | os.O_APPEND)
        with open(descriptor, "w") as file:
            file.write(line)
