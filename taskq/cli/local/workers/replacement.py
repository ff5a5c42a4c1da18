"""Detects whether the old worker prevents a new worker from starting during a reload.

A new worker may fail to start for two reasons, which need opposite responses:

- A conflict: the app needs a port or a lock that the old worker holds. The old worker must exit.
- The new code is broken. The old worker must keep running.

To tell them apart, this module compares the two workers' start-up reports. A `Ready` report lists
the resources that a worker holds, and a `Failed` report says what went wrong.

Only proof counts as a conflict, such as a lock request that the system has refused. Any other
failure, and any other wait, leaves the old worker serving.

A port conflict aborts the start of the app, and may hide errors in the remaining code. To find
them, a trial worker imports the whole app with other ports, runs its hooks, and exits. This is a
*rehearsal*.
"""

import os
import time
from collections.abc import Callable

from taskq.cli.local.workers.file_watch import FileWatch
from taskq.cli.local.workers.worker_process import ReloadableWorker
from taskq.worker import holdings
from taskq.worker.supervision import Failed, Ready

# How long a worker may take to exit after it has reported a failure. A thread that the app has
# started can keep it alive.
EXIT_SECS = 3.0


class Replacement:
    """Starts a new worker by calling `start`, and monitors it for conflicts with the `old` worker.

    `timeout_secs` is the timeout of `taskq reload`, or None for a reload by SIGHUP. Raises OSError
    if the process cannot be started.
    """

    def __init__(
        self,
        old: ReloadableWorker,
        start: Callable[..., ReloadableWorker],
        timeout_secs: float | None,
    ) -> None:
        self.timeout_secs = timeout_secs
        # Whether the old worker was still running when the new worker was started.
        self.began_beside_old = old.status is None
        # The time from which the timeout is measured, by `time.monotonic`.
        self._timed_from = time.monotonic()
        report = old.report()
        self._old = old
        self._start = start
        self._has_rehearsed = False
        # A `Ready` report lists a worker's ports and locks. An empty `Ready()` lists none.
        self._old_resources = report if isinstance(report, Ready) else Ready()
        self._locked_files = FileWatch(self._old_resources.locked_files)
        self._is_blocked = False
        # Whether the message about a slow start has been logged.
        self.has_logged_slow_start = False
        try:
            self.worker = start()
        except OSError:
            self.close()
            raise

    def needs_rehearsal(self) -> bool:
        """Returns whether the new worker failed with a port conflict, and a rehearsal is due."""
        report = self.worker.report()
        was_refused_port = isinstance(report, Failed) and report.is_port_in_use
        return was_refused_port and self._old_resources.holds_port and self._may_rehearse()

    def rehearse(self) -> None:
        """Starts a rehearsal in place of the failed worker. Raises OSError if it cannot start."""
        self._has_rehearsed = True
        self.worker = self._start(is_rehearsal=True)
        self.restart_timeout()

    def restart_timeout(self) -> None:
        """Gives the new worker its full time again."""
        self._timed_from = time.monotonic()

    def is_out_of_time(self) -> bool:
        """Returns whether the new worker has used up its timeout, or has failed without exiting."""
        if isinstance(self.worker.report(), Failed):
            return self.worker.age_secs > self.worker.start_secs + EXIT_SECS
        if self.timeout_secs is None:
            return False
        return time.monotonic() > self._timed_from + self.timeout_secs

    def is_blocked(self) -> bool:
        """Returns whether a resource of the old worker makes the new worker fail or wait."""
        # Remember a conflict, because evidence such as a pid file vanishes with the old worker.
        if not self._is_blocked:
            self._is_blocked = self._proves_conflict()
        return self._is_blocked

    def foreign_ports(self) -> set[int]:
        """Returns the ports that a rehearsal has found in use, except those of the old worker."""
        report = self.worker.report()
        refused_ports = report.refused_ports if isinstance(report, Failed) else ()
        return set(refused_ports).difference(self._old_resources.ports)

    def lacks_old_resource(self) -> bool:
        """Returns whether the new worker is ready but lacks a port or a lock of the old worker."""
        report = self.worker.report()
        if not isinstance(report, Ready):
            return False
        lacks_port = self._old_resources.holds_port and not report.holds_port
        return lacks_port or len(report.locked_files) < len(self._old_resources.locked_files)

    def has_opened_lock(self) -> bool:
        """Returns whether a file locked by the old worker was opened during this reload."""
        return self._locked_files.was_opened()

    def close(self) -> None:
        """Stops observing. The workers are not affected."""
        self._locked_files.close()

    def _may_rehearse(self) -> bool:
        return self._old.is_serving and not self._has_rehearsed

    def _proves_conflict(self) -> bool:
        report = self.worker.report()
        if report is None:
            locked_files = self._old_resources.locked_files
            return bool(locked_files) and holdings.waits_for_lock(self.worker.pid, locked_files)
        return isinstance(report, Failed) and self._was_refused(report)

    def _was_refused(self, failure: Failed) -> bool:
        """Returns whether `failure` shows that a port, file or lock of the old worker is needed."""
        if failure.is_port_in_use:
            # While a rehearsal is still to come, report no conflict: the code may be broken too.
            if self._may_rehearse():
                return False
            # Foreign ports stay in use after the old worker has exited.
            return self._old_resources.holds_port and not self.foreign_ports()
        if failure.existing_file:  # The app could not create this file, because it already exists.
            return self._was_written_at_old_start(failure.existing_file)
        # `may_be_locked_out` means that a lock conflict could have caused the worker's exception.
        if not (failure.may_be_locked_out and self.has_opened_lock()):
            return False
        # Libraries such as DuckDB hide the system's refusal, but name the file in their own error.
        named_locks = set(failure.named_files).intersection(self._old_resources.locked_files)
        return failure.was_refused_lock or bool(named_locks)

    def _was_written_at_old_start(self, path: str) -> bool:
        """Returns whether a file, such as a pid file, was written while the old worker started."""
        try:
            written_at = os.lstat(path).st_mtime
        except OSError:
            return False
        secs_after_launch = written_at - self._old.started_wall
        # `start_secs` is how long the start-up took.
        return 0 <= secs_after_launch <= self._old.start_secs
