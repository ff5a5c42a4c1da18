"""Kills the programs of a stopped run, and spares the other programs of its pool process.

    pool process --+--> helper --> its children        from a start hook or an earlier run: spared
                   +--> sh --> ffmpeg                  from the stopped run: killed
                   +--> daemon, in its own session     spared

A pool process has one run at a time, so a run's programs are told from older ones by their start
times. `started_programs.py` kills whatever is left when the process itself is killed.

Linux lists its processes in /proc. Other systems are asked with `ps`, which counts whole seconds,
so a program that is up to two seconds older than the run may be taken for the run's. On Windows,
nothing is killed.
"""

import contextlib
import math
import os
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

from taskq.client.runtime.current_run import current_run
from taskq.client.runtime.parent import KILL
from taskq.functions.context import TaskContext, current_step, state_of
from taskq.worker.executors.runtime.started_programs import is_marked

# A point in time, as (clock tick, latest process id). The id orders the processes of one tick.
type Moment = tuple[int, int]

# The unit of start times in /proc.
_TICKS_PER_SEC = 100
_LAST_PID_PATH = "/proc/sys/kernel/ns_last_pid"
_LAST_PID_SIZE = 16
# Starting a process takes longer than this, so short runs can share one reading of the moment.
_MOMENT_SECS = 0.0001
# A program may start another while it is being killed, so the search is repeated.
_SEARCHES_MAX = 3
# The position of the start time in /proc/<pid>/stat, counted from the field after the command name.
_START_TICKS_FIELD = 19
_PS = ("/bin/ps", "-A", "-o", "pid=", "-o", "ppid=", "-o", "state=", "-o", "etime=")


class Origin(NamedTuple):
    """Says which programs belong to a run. By default, all programs of its process do."""

    # The run's programs were started after this moment.
    since: Moment = (-1, 0)
    # The ids of the processes that `multiprocessing` has started. Their parent may be its server.
    delegated: Sequence[int] = ()


class _Process(NamedTuple):
    started: Moment
    pid: int
    parent: int
    group: int
    session: int


class RunPrograms:
    """Tracks the programs of the current run. It is used in a pool process that has this `mark`."""

    def __init__(self, mark: str) -> None:
        self._mark = mark
        self._leader = os.getpid()
        self._last_pid_file: int | None = None
        with contextlib.suppress(OSError):
            self._last_pid_file = os.open(_LAST_PID_PATH, os.O_RDONLY)
        # The latest reading of the moment, and when it was taken.
        self._moment: Moment = (0, 0)
        self._read_at = -math.inf
        self._run: TaskContext | None = None
        self._run_began = self._moment
        # The programs that were started after this moment must end with the run.
        self._doomed_since: Moment | None = None
        # Whether the app may still refer to a killed program. See `kill_programs`.
        self.is_process_spent = False

    def begin(self, run: TaskContext, now: float) -> None:
        """Notes the start of a run. `now` is from `time.monotonic`."""
        self._run = run
        self._run_began = self._moment_at(now)

    def end(self, *, was_stopped: bool) -> None:
        """Notes the end of the run, and kills the programs that must not outlast it."""
        since = self._run_began if was_stopped else self._doomed_since
        self._run = None
        if since is not None:
            self._doomed_since = None
            self._kill(since)

    def origin(self) -> Origin:
        """Returns what the worker needs in order to kill the programs of the current run."""
        return Origin(self._run_began, _delegated())

    def limited_call_begins(self) -> Callable[[], None]:
        """Notes a call with a soft time limit. Returns what to do after it, if it has timed out."""
        step = current_step.get(None)
        began = self._moment_at(time.monotonic())
        return partial(self._timed_out, current_run.get(None), step.name if step else "", began)

    def _timed_out(self, run: object, step: str, began: Moment) -> None:
        if self._run is None or run is not self._run:
            return  # the call's thread has outlasted its run
        if set(state_of(self._run).steps or ()) - {step}:
            # The programs of concurrent steps cannot be told apart, so they get to finish.
            self._doomed_since = min(self._doomed_since or began, began)
        else:
            self._kill(began)

    def _kill(self, since: Moment) -> None:
        if kill_programs(self._leader, self._mark, Origin(since, _delegated())):
            self.is_process_spent = True

    def _moment_at(self, now: float) -> Moment:
        if now - self._read_at > _MOMENT_SECS:
            self._read_at = now
            self._moment = _read_moment(self._last_pid_file)
        return self._moment


def kill_programs(leader: int, mark: str, origin: Origin) -> bool:
    """Kills a run's programs. `leader` and `mark` are the id and the mark of its pool process.

    Returns whether that process should be replaced. The run may have started a program for later
    tasks to use, and only a new process would start it again. A process that has older programs is
    kept for their sake, unless a pool of `multiprocessing` may have lost a member.
    """
    killed: dict[int, _Process] = {}
    processes: list[_Process] = []
    for _ in range(_SEARCHES_MAX):
        processes = _processes()
        programs = _programs_of_run(processes, leader, mark, origin)
        remaining = [program for program in programs if program.pid not in killed]
        if not remaining:
            break
        # Parents die first, so that a shell does not go on to its next command.
        for program in remaining:
            killed[program.pid] = program
            with contextlib.suppress(OSError):  # it has exited, or belongs to another user
                os.kill(program.pid, KILL)
    has_lost_child = any(program.parent == leader for program in killed.values())
    has_helpers = any(
        process.parent == leader and process.started <= origin.since for process in processes
    )
    return (has_lost_child and not has_helpers) or not killed.keys().isdisjoint(origin.delegated)


def _programs_of_run(
    processes: list[_Process], leader: int, mark: str, origin: Origin
) -> list[_Process]:
    """Selects a run's programs from `processes`, in which parents come before their children."""
    session = next((process.session for process in processes if process.pid == leader), None)
    # An ancestor of the pool process may adopt orphans, as the first process of a container does.
    ancestors = _ancestors(processes, leader)
    members = {
        process.pid: process
        for process in processes
        if process.session == session and process.pid not in ancestors
    }
    programs: dict[int, _Process] = {}
    for pid, process in members.items():
        if pid == leader or process.started <= origin.since:
            continue
        if process.parent in members:
            is_own = process.parent in (leader, *programs) or pid in origin.delegated
        else:
            # The parent has exited. Forked pool processes share a session, so that is no proof.
            is_own = process.group == leader or is_marked(pid, mark)
        if is_own:
            programs[pid] = process
    return list(programs.values())


def _ancestors(processes: list[_Process], pid: int) -> set[int]:
    """Returns the ids of a process's parent, of that one's parent, and so on."""
    parents = {process.pid: process.parent for process in processes}
    ancestors = set()
    while pid in parents:
        pid = parents.pop(pid)
        ancestors.add(pid)
    return ancestors


def _delegated() -> list[int]:
    # `multiprocessing.active_children` would also reap processes that another thread is joining.
    children = getattr(sys.modules.get("multiprocessing.process"), "_children", ())
    return [child.pid for child in tuple(children)]


def _read_moment(last_pid_file: int | None) -> Moment:
    last_pid = 0
    if sys.platform == "linux":
        secs = time.clock_gettime(time.CLOCK_BOOTTIME)
        if last_pid_file is not None:
            last_pid = int(os.pread(last_pid_file, _LAST_PID_SIZE, 0))
    else:
        secs = time.monotonic()
    return int(secs * _TICKS_PER_SEC), last_pid


def _processes() -> list[_Process]:
    """Returns the system's processes that have not exited, the oldest first."""
    processes: list[_Process] = []
    if sys.platform != "win32":
        rows = _rows_of_proc() if sys.platform == "linux" else _rows_of_ps()
        for pid, parent, state, ticks in rows:
            with contextlib.suppress(OSError):  # the process has just exited
                process = _Process((ticks, pid), pid, parent, os.getpgid(pid), os.getsid(pid))
                if not state.startswith(b"Z"):
                    processes.append(process)
    return sorted(processes)


# A process's id, its parent's id, its state, and the clock tick of its start.
type _Row = tuple[int, int, bytes, int]


def _rows_of_proc() -> Iterator[_Row]:
    for path in Path("/proc").glob("[0-9]*/stat"):
        with contextlib.suppress(OSError):  # the process has just exited
            # The command name is in parentheses, and may itself contain spaces and parentheses.
            fields = path.read_bytes().rpartition(b")")[2].split()
            state, parent, *_ = fields
            yield int(path.parent.name), int(parent), state, int(fields[_START_TICKS_FIELD])


def _rows_of_ps() -> Iterator[_Row]:
    try:
        listing = subprocess.run(_PS, capture_output=True, check=False).stdout
    except OSError:
        return
    now = time.monotonic()
    for line in listing.splitlines():
        pid, parent, state, elapsed = line.split()
        # The format is [[days-]hours:]minutes:seconds, and may be a second too high.
        numbers = reversed(elapsed.replace(b"-", b":").split(b":"))
        units = (1, 60, 3_600, 86_400)
        age_secs = sum(int(number) * unit for number, unit in zip(numbers, units, strict=False)) - 1
        yield int(pid), int(parent), state, int((now - age_secs) * _TICKS_PER_SEC)
