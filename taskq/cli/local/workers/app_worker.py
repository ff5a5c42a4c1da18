"""Supervises the worker of `taskq up`: restarts it if it dies, and reloads it on request.

    reload --> a replacement starts --+-- ready ----> it serves, and the old worker retires
                                      +-- failed ---> the old worker keeps serving
                                      +-- blocked --> the old worker retires first

A retired worker claims no new tasks, and exits when its running tasks have finished. A replacement
is blocked if there is proof that it needs a port or a lock that the old worker holds.

SIGHUP or `taskq reload` requests a reload. The latter is told the outcome, so its replacement also
fails if it is not ready in time. With a web server, `WebReloader` continues the reload once the
new worker serves.
"""

import contextlib
import difflib
import os
import tempfile
import time
from collections.abc import Callable, Sequence
from functools import partial
from pathlib import Path
from typing import NamedTuple

import click

from taskq.cli import exits
from taskq.cli.command import Failure
from taskq.cli.local.processes.supervised import LIVED_SECS, Supervised, exit_status_text
from taskq.cli.local.processes.working_folder import WorkingFolder
from taskq.cli.local.reload.reload_socket import (
    FAILURE,
    PROGRESS,
    SUCCESS,
    ReloadListener,
    ReloadRequest,
)
from taskq.cli.local.workers.replacement import Replacement
from taskq.cli.local.workers.worker_process import ReloadableWorker, is_django
from taskq.cli.stopping import StopSignals
from taskq.cli.terminal.output import Events
from taskq.client import Client
from taskq.errors import TaskqError
from taskq.text.duration import duration_text
from taskq.worker.supervision import Failed, Ready

# A message is logged if a new worker is not ready after this time.
SLOW_START_SECS = 30.0


def checked_target(ctx: click.Context, arguments: Sequence[str]) -> str:
    """Validates the worker's arguments, and returns its "module:app" or the path of `manage.py`.

    Raises click.UsageError if `taskq worker` would reject the arguments.
    """
    script = next(filter(is_django, arguments), None)
    if script:
        if not os.path.isfile(script):
            raise click.UsageError(f"There is no file {script} in {os.getcwd()}.")
        return script  # Django's management command validates its own options.
    group = ctx.find_root().command
    assert isinstance(group, click.Group)
    worker = group.get_command(ctx, "worker")
    assert worker is not None
    try:
        parsed = worker.make_context(ctx.info_name, list(arguments), ctx.parent)
    except click.NoSuchOption as error:
        params = [*ctx.command.params, *worker.params]
        known = [name for param in params for name in param.opts]
        similar = difflib.get_close_matches(error.option_name, known, n=1, cutoff=0.8)
        raise click.NoSuchOption(error.option_name, possibilities=similar, ctx=ctx) from None
    if parsed.get_parameter_source("url") is click.core.ParameterSource.COMMANDLINE:
        # `taskq dev` uses this function too. `info_name` is the name of the running command.
        alternative = "taskq worker --reload" if ctx.info_name == "dev" else "taskq worker"
        raise click.UsageError(
            f"taskq {ctx.info_name} starts its own broker. With --url: {alternative}"
        )
    return str(parsed.params["tasks"])


def _is_in_service(url: str) -> bool:
    """Returns whether other programs probably depend on the broker at `url`.

    This is assumed if the command runs without a terminal and the broker already has queues, as
    when a service starts after a reboot.
    """
    from cluster.early_signals import has_terminal

    if has_terminal():
        return False
    try:
        with Client(url, name="taskq up") as client:
            return bool(client.queues())
    except TaskqError:  # The worker's API key may lack the permission to list queues.
        return True


class LocalBroker(NamedTuple):
    """The broker or cluster that `taskq up` runs."""

    url: str
    data: Path  # The data folder.
    # The id of the node, or "" if no other machine can have a node of this cluster.
    node_id: str = ""


class AppWorker:
    """Starts a worker process, and keeps it running as long as the caller calls `poll` regularly.

    - `arguments`: the arguments for `taskq worker`.
    - `broker`: the broker or cluster to which the worker connects.
    - `poll_others`: a function that restarts any nodes, and any web server, that have exited.
    - `events`: prints status messages.
    - `stop_signals`: reports requests to stop or to reload.
    - `cleanup`: stops all workers when it is closed.
    - `restart_server`: begins to restart the web server, if there is one. It is called when the
      worker of a reload is ready, and must tell the given `taskq reload` the outcome.
    """

    def __init__(
        self,
        arguments: Sequence[str],
        broker: LocalBroker,
        poll_others: Callable[[], None],
        events: Events,
        stop_signals: StopSignals,
        cleanup: contextlib.ExitStack,
        restart_server: Callable[[ReloadRequest | None], None] | None = None,
    ) -> None:
        self._poll_others = poll_others
        self._restart_server = restart_server
        self._events = events
        self._stop_signals = stop_signals
        self._url = broker.url
        # The `taskq reload` that waits for the outcome of the current reload.
        self._request: ReloadRequest | None = None
        # The timeout of the latest `taskq reload`, or None if SIGHUP has requested a reload since.
        self._timeout_secs: float | None = None
        self._replacement: Replacement | None = None
        self._retired: list[ReloadableWorker] = []
        # A retired worker that still holds a port or a lock that the new worker started without.
        self._resource_holder: ReloadableWorker | None = None
        # Whether the current reload was started because `_resource_holder` exited, not on request.
        self._is_repeated_reload = False
        # Whether the worker belongs to a reload for which the web server has not been restarted.
        self._is_server_outdated = False
        with stop_signals.held():
            scratch = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="taskq-up-")))
            self._start = partial(
                ReloadableWorker,
                arguments,
                broker.url,
                WorkingFolder(),
                scratch,
                node_id=broker.node_id,
            )
            self._worker = Supervised("worker", partial(self._start, is_replacement=False))
            cleanup.callback(self._stop)
            self._listener = self._listen(broker.data, cleanup)
        self._first_worker = self._worker.process
        # These exit codes mean that the first worker could not load the app. `poll` checks for them
        # until the set is cleared, which happens at the first reload at the latest.
        self._load_error_codes = {exits.USAGE}
        if any(map(is_django, arguments)):
            self._load_error_codes.add(exits.FAILED)

    def _listen(self, data: Path, cleanup: contextlib.ExitStack) -> ReloadListener | None:
        """Opens the socket for `taskq reload`. Returns None if the file system cannot hold one."""
        try:
            listener = ReloadListener(data)
        except OSError as error:
            self._events.log("worker", f"`taskq reload` will not work, so use SIGHUP: {error}")
            return None
        cleanup.callback(listener.close)
        return listener

    def poll(self) -> None:
        """Restarts processes that have exited, and advances a reload that is in progress.

        If the first worker cannot load the app, this raises Failure, and the whole command stops.
        But a broker that other programs depend on must keep accepting tasks. With such a broker,
        the worker is restarted instead.
        """
        self._poll_others()
        # A SIGHUP stops the command only if the terminal has just been closed. Calling `is_hang_up`
        # regularly lets it record the time of the closing. The result is not needed here.
        self._stop_signals.is_hang_up()
        if isinstance(self._first_worker.report(), Ready):
            # The app has loaded. This code now has another cause, such as a worker that is stuck.
            self._load_error_codes.discard(exits.FAILED)
        # A worker's `status` is its exit code, or None while it is running.
        if (
            self._first_worker.status in self._load_error_codes
            and self._first_worker.age_secs < LIVED_SECS
        ):
            if not _is_in_service(self._url):
                raise Failure("The worker did not start.", exits.USAGE)
            self._load_error_codes.clear()
        with self._stop_signals.held():
            # Called for its side effect of measuring how long the worker took to start.
            self._worker.process.report()
            if self._replacement is not None:
                self._advance_reload(self._replacement)
            # If the old worker has exited first, the new one is promoted before it is ready.
            is_new_worker_serving = self._replacement is None and self._worker.process.is_serving
            if self._is_server_outdated and is_new_worker_serving:
                self._hand_over()
            if self._stop_signals.is_reload_requested:
                self._stop_signals.is_reload_requested = False
                self._begin_requested_reload(None)
            elif self._listener is not None and (request := self._listener.accept()):
                self._begin_requested_reload(request)
            elif self._replacement is None:
                self._repeat_reload_if_due()
            if self._replacement is None:
                for text in self._worker.poll(time.monotonic()):
                    self._events.log("worker", text)
            self._reap_retired()

    def _hand_over(self) -> None:
        """Lets the web server continue the reload, and answer any waiting `taskq reload`."""
        self._is_server_outdated = False
        if self._restart_server is not None:
            self._restart_server(self._request)
            self._request = None

    def _begin_requested_reload(self, request: ReloadRequest | None) -> None:
        """Begins a reload for `taskq reload`, or for SIGHUP if `request` is None."""
        self._answer(FAILURE, "A later reload has replaced this one before its worker was ready.")
        self._request = request
        self._timeout_secs = None if request is None else request.timeout_secs
        self._is_repeated_reload = False
        self._reload()

    def _repeat_reload_if_due(self) -> None:
        """Reloads again once the old worker has released a resource that the new worker lacks.

        Some apps start even though their port or lock is taken. The second reload lets the app
        acquire that port or lock.
        """
        if self._resource_holder is None or self._resource_holder.status is None:
            return
        self._resource_holder = None
        self._is_repeated_reload = True
        self._log_reload(
            "The old worker has released a port or a lock that the new one started without."
        )
        self._reload()

    def _reload(self) -> None:
        """Starts a new worker, and retires any outdated replacement that is still starting."""
        self._load_error_codes.clear()
        if self._replacement is not None:
            self._retire(self._end_replacement())
        old = self._worker.process
        if not (old.is_serving or old.is_retired):
            self._retire(old)  # The old worker has failed, or is still starting.
        start = partial(self._start, is_replacement=old.is_serving)
        try:
            self._replacement = Replacement(old, start, self._timeout_secs)
        except OSError as error:
            self._report_failure(f"Cannot start a new worker: {error}")
        else:
            self._events.log("worker", "Restarting worker.")

    def _advance_reload(self, replacement: Replacement) -> None:
        """Checks the new worker, and completes or abandons the reload once the outcome is known."""
        old = self._worker.process
        new = replacement.worker
        # A worker writes a start-up report before it exits. Read the exit status first, so that the
        # checks below cannot see an exit but miss the report that explains it.
        exit_status = new.status
        if new.is_serving:
            # Plan a second reload for when the old worker has released its port or lock. Never plan
            # a third, because the new code may simply no longer use that resource.
            if replacement.lacks_old_resource() and not self._is_repeated_reload:
                self._resource_holder = old
            self._promote()
            text = "The new worker is ready. The old one finishes its tasks, and then exits."
            self._events.log("reload", text)
            answer = text if old.status is None else "The new worker is ready."
            if self._restart_server is None:
                self._answer(SUCCESS, answer)
            elif self._request is not None:
                self._request.tell(PROGRESS, answer)
                self._hand_over()
        elif old.status is not None:
            self._advance_without_old_worker(replacement, exit_status)
        elif replacement.needs_rehearsal():  # The new worker failed because a port was in use.
            self._rehearse(replacement)
        elif replacement.is_blocked():
            replacement.restart_timeout()  # The old worker's tasks may take any time.
            if old.is_serving:
                old.retire()
                self._log_reload(
                    "The new worker needs a port or a lock that the old one holds. It will start"
                    f" when the old one (process {old.pid}) has finished its running tasks."
                )
        elif exit_status is not None or replacement.is_out_of_time():
            self._abandon(replacement, exit_status)
        elif (
            old.is_serving
            and new.age_secs > SLOW_START_SECS
            and replacement.timeout_secs is None
            and not replacement.has_logged_slow_start
        ):
            replacement.has_logged_slow_start = True
            old.show_deploy_error(f"The new worker is not ready after {SLOW_START_SECS:.0f} s.")
            self._log_reload(
                f"The new worker (process {new.pid}) is not ready after {SLOW_START_SECS:.0f} s."
                " The old one keeps serving meanwhile. If the new one waits for its lock, retire"
                f" it with: kill -HUP {old.pid}"
            )

    def _advance_without_old_worker(
        self, replacement: Replacement, exit_status: int | None
    ) -> None:
        """Continues a reload after the old worker has exited, and cannot be fallen back on."""
        has_failed = exit_status is not None or isinstance(replacement.worker.report(), Failed)
        if self._request is None:
            self._promote()
        elif has_failed and replacement.began_beside_old:
            self._reload()  # The old worker may have been the obstacle.
        elif exit_status is not None or replacement.is_out_of_time():
            self._promote()  # A slow worker may still start, and a failed one is restarted.
            self._report_failure(_why_not_ready(replacement, exit_status), replacement.worker)

    def _abandon(self, replacement: Replacement, exit_status: int | None) -> None:
        """Ends a reload whose new worker has exited or has run out of time."""
        reason = _why_not_ready(replacement, exit_status)
        # A worker that hangs may wait for a lock that cannot be seen, such as one in a database.
        is_hanging = exit_status is None and replacement.worker.report() is None
        if is_hanging or replacement.has_opened_lock():
            old_pid = self._worker.process.pid
            reason += f" If it needs the old worker's lock, retire that with: kill -HUP {old_pid}"
        self._retire(self._end_replacement())
        self._report_failure(reason, replacement.worker)

    def _rehearse(self, replacement: Replacement) -> None:
        """Starts a trial worker after the new worker has failed because a port was in use.

        The trial worker loads the app with free ports instead. This reveals any other errors in
        the new code while the old worker is still serving.
        """
        self._retire(replacement.worker)
        try:
            replacement.rehearse()
        except OSError as error:
            self._end_replacement()
            self._report_failure(f"Cannot start a new worker: {error}")
        else:
            self._log_reload("The new worker was refused a port. Checking the rest of its code.")

    def _promote(self) -> None:
        """Makes the replacement the worker that is kept running."""
        self._retire(self._worker.process)
        self._worker.adopt(self._end_replacement())
        if not self._is_repeated_reload:
            self._is_server_outdated = True

    def _end_replacement(self) -> ReloadableWorker:
        """Stops monitoring the replacement, and returns its process."""
        replacement = self._replacement
        assert replacement is not None
        self._replacement = None
        replacement.close()
        return replacement.worker

    def _retire(self, worker: ReloadableWorker) -> None:
        worker.retire()
        if worker not in self._retired:
            self._retired.append(worker)

    def _reap_retired(self) -> None:
        for worker in self._retired:
            worker.enforce_retirement()
        self._retired = [worker for worker in self._retired if worker.status is None]

    def _log_reload(self, text: str) -> None:
        """Reports a step of the reload in the log, and to any waiting `taskq reload`."""
        self._events.log("reload", text)
        if self._request is not None:
            self._request.tell(PROGRESS, text)

    def _report_failure(self, reason: str, new: ReloadableWorker | None = None) -> None:
        """Reports a failed reload in the log, to the cluster, and to any waiting `taskq reload`."""
        report = None if new is None else new.report()
        failure = report if isinstance(report, Failed) else Failed()
        old = self._worker.process
        sentences = ["The reload failed."]
        if old.is_serving:
            old.show_deploy_error(failure.summary or reason)
            sentences.append("The old worker keeps serving.")
        text = " ".join([*sentences, reason])
        self._events.log("reload_failed", text)  # The new worker has logged its own error.
        if not old.is_serving:
            text += " No worker is serving."
        self._answer(FAILURE, f"{text}\n{failure.details}".rstrip())

    def _answer(self, event: str, text: str) -> None:
        """Tells the waiting `taskq reload` its outcome, if there is one."""
        if self._request is not None:
            self._request.tell(event, text)
            self._request = None

    def _stop(self) -> None:
        """Stops all workers at the same time, so that their shutdown timeouts run concurrently."""
        self._answer(FAILURE, "`taskq up` was stopped before the new worker was ready.")
        if self._replacement is not None:
            self._retire(self._end_replacement())
        self._retired.append(self._worker.process)
        workers = list(self._retired)
        for worker in workers:
            worker.terminate()
        for worker in workers:
            worker.drain(self._may_wait)

    def _may_wait(self) -> bool:
        """Returns whether to keep waiting for running tasks. A second signal ends the wait."""
        self._poll_others()  # Running tasks need the nodes to store their results.
        self._reap_retired()
        return not self._stop_signals.repeated


def _why_not_ready(replacement: Replacement, exit_status: int | None) -> str:
    """Returns a sentence about a new worker that has exited or has run out of time."""
    if ports := replacement.foreign_ports():
        return f"The new worker needs port {min(ports)}, which another program seems to hold."
    if exit_status is not None:
        return f"The new worker exited ({exit_status_text(exit_status)})."
    if replacement.worker.report() is not None:
        return "The new worker could not start."
    assert replacement.timeout_secs is not None
    return f"The new worker was not ready after {duration_text(replacement.timeout_secs)}."
