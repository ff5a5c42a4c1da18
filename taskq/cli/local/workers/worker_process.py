"""Runs a worker as a child process of `taskq up`, `taskq dev` or `taskq worker --reload`.

A worker can end in two ways. A *terminated* worker gives its running tasks a limited time to
finish. A *retired* worker claims no new tasks, and waits until all its running tasks have finished.
SIGTERM terminates a worker, and SIGHUP retires it.
"""

import contextlib
import os
import signal
import sys
import time
import uuid
from collections.abc import Callable, Sequence
from pathlib import Path

from taskq.cli.local.processes.process import STOP_TIMEOUT_SECS, ChildProcess
from taskq.cli.local.processes.working_folder import WorkingFolder
from taskq.client.network.address import APP_URL_VARIABLE
from taskq.worker import supervision
from taskq.worker.supervision import Failed, Ready

# How often the parent checks on a worker process.
POLL_SECS = 0.05


def is_django(argument: str) -> bool:
    """Returns whether an argument is the path of a Django project's `manage.py`."""
    return os.path.basename(argument) == "manage.py"


class WorkerProcess(ChildProcess):
    """A process that runs `taskq worker ARGUMENTS`, or `manage.py taskq_worker` for Django.

    `url` overrides the app's own URL, both for the worker and for any submits that its tasks make.
    """

    def __init__(
        self,
        arguments: Sequence[str],
        url: str | None = None,
        folder: WorkingFolder | None = None,
        variables: dict[str, str] | None = None,
    ) -> None:
        manage_py = next(filter(is_django, arguments), None)
        command = [manage_py, "taskq_worker", "--no-reload"] if manage_py else ["worker"]
        environment = dict(variables or {})
        if url:
            command.append(f"--url={url}")
            environment[APP_URL_VARIABLE] = url
        command += [argument for argument in arguments if argument != manage_py]
        super().__init__(
            "worker",
            command,
            log=None,
            environment=environment,
            output=sys.__stdout__,
            folder=folder,
        )

    def drain(self, may_wait: Callable[[], bool]) -> None:
        """Stops the worker, and waits for its running tasks as long as `may_wait()` returns True.

        Tasks that are still running after that are returned to their queues.
        """
        self.terminate()
        while self.status is None:
            time.sleep(POLL_SECS)
            if not may_wait():
                self.interrupt()  # SIGINT makes the worker stop waiting for its tasks.
                break
        self.stop()  # Wait for the exit, and kill the worker if that takes too long.


class ReloadableWorker(WorkerProcess):
    """A worker of `taskq up` that reports the outcome of its start-up and can be retired.

    - `scratch`: the folder in which the worker writes its start-up report.
    - `node_id`: the node of this machine, or "" if this machine runs all nodes.
    - `is_replacement`: whether an older worker is still running tasks.
    - `is_rehearsal`: whether the worker only tests the app and its hooks, and then exits.
    """

    def __init__(
        self,
        arguments: Sequence[str],
        url: str,
        folder: WorkingFolder,
        scratch: Path,
        *,
        node_id: str,
        is_replacement: bool,
        is_rehearsal: bool = False,
    ) -> None:
        # On a restart, `scratch` may be gone, because the system removes old temporary files.
        scratch.mkdir(mode=0o700, exist_ok=True)
        self._report_file = scratch / f"worker-{uuid.uuid4().hex}"
        self._report_file.touch()
        self._report: Ready | Failed | None = None
        self._retired_at: float | None = None
        # Whether SIGHUP was sent before the worker was ready. At that stage, the signal may be
        # ignored because of `nohup`, or be caught by a handler that the app has installed.
        self._may_have_missed_signal = False
        self._started_at = time.monotonic()
        # The wall-clock time of the start, for comparison with the modification times of files.
        self.started_wall = time.time()
        # The duration of the start-up. It is set when the report arrives.
        self.start_secs = 0.0
        variables = {
            supervision.REPORT_VARIABLE: str(self._report_file),
            supervision.PARENT_VARIABLE: str(os.getpid()),
            supervision.REPLACEMENT_VARIABLE: "1" if is_replacement else "",
            supervision.REHEARSAL_VARIABLE: supervision.REHEARSE_HOOKS if is_rehearsal else "",
            supervision.NODE_VARIABLE: node_id,
        }
        super().__init__(arguments, url, folder, variables)

    @property
    def age_secs(self) -> float:
        return time.monotonic() - self._started_at

    @property
    def is_retired(self) -> bool:
        """Whether the worker has been asked to retire."""
        return self._retired_at is not None

    @property
    def is_serving(self) -> bool:
        """Whether the worker has started successfully, and is still claiming tasks."""
        return self.status is None and isinstance(self.report(), Ready) and not self.is_retired

    def report(self) -> Ready | Failed | None:
        """Returns the worker's start-up report, or None if the worker has not written it yet."""
        if self._report is not None:
            return self._report
        with contextlib.suppress(FileNotFoundError):  # The system removes old temporary files.
            self._report = supervision.read_report(self._report_file)
        if self._report is not None:
            self.start_secs = self.age_secs
            self._report_file.unlink(missing_ok=True)
        return self._report

    def show_deploy_error(self, error: str) -> None:
        """Has the worker tell the cluster why its replacement did not start. "" withdraws that."""
        error_file = supervision.error_file_of(self._report_file)
        with contextlib.suppress(OSError):  # The log has the error in any case.
            if error:
                error_file.parent.mkdir(mode=0o700, exist_ok=True)
                error_file.write_text(error, "utf-8", "replace")
            else:
                error_file.unlink()

    def retire(self) -> None:
        """Asks the worker to claim no new tasks, and to exit after its running tasks."""
        if self.is_retired:
            return
        self._retired_at = time.monotonic()
        self.show_deploy_error("")
        self._may_have_missed_signal = not isinstance(self.report(), Ready)
        self._send_retirement()

    def terminate(self) -> None:
        """Asks the worker to stop within its shutdown timeout."""
        if not isinstance(self.report(), Ready):
            # The worker is still starting. After SIGTERM alone, it would first finish the app's
            # start-up hooks. Retiring it avoids that wait.
            self.retire()
        super().terminate()

    def enforce_retirement(self) -> None:
        """Signals the worker again, or kills it, if it may have missed the signal to retire.

        Call this regularly.
        """
        if self._retired_at is None or not self._may_have_missed_signal:
            return
        if isinstance(self.report(), Ready):
            self._may_have_missed_signal = False
            self._send_retirement()
        elif time.monotonic() > self._retired_at + STOP_TIMEOUT_SECS:
            self.kill()  # The worker is stuck in start-up, so no task is interrupted.

    def _send_retirement(self) -> None:
        if sys.platform != "win32":
            self._process.send_signal(signal.SIGHUP)
        else:
            super().terminate()
