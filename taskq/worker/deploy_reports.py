"""Tells the cluster on which machine a worker of `taskq up` runs, and how a reload has affected it.

The cluster needs the machine to know which workers this one replaces. The web UI and `taskq
workers` show a retirement and a failed deploy.
"""

import logging
import os
import time

from taskq.client.runtime.real_sleep import real_sleep_async
from taskq.commands import ReportDeploy
from taskq.errors import TaskqError
from taskq.limits import DEPLOY_ERROR_SIZE_MAX
from taskq.worker import supervision
from taskq.worker.declaration import Send
from taskq.worker.uplink import Uplink

_log = logging.getLogger("taskq.worker")

# How often the worker checks whether its report has changed.
CHECK_SECS = 1.0
# An unchanged report is sent again after this time. The cluster forgets the report of a worker that
# it presumes dead, and refuses reports until it is upgraded to feature level 6.
REPEAT_SECS = 10.0


class DeployReporter:
    """Keeps the cluster's copy of one worker's `ReportDeploy` up to date."""

    def __init__(self, send: Send, worker_id: bytes) -> None:
        self._send = send
        self._worker_id = worker_id
        self._node_id = os.environ.get(supervision.NODE_VARIABLE, "")
        self._is_retired = False
        # The last report that was sent. An empty report needs no sending until another precedes it.
        self._sent = ReportDeploy(worker_id)
        # When to send that report again, by `time.monotonic`. None if there is no need.
        self._repeat_at: float | None = None
        supervision.call_at_retirement(self._note_retirement)

    async def run(self) -> None:
        """Reports changes until it is cancelled."""
        while True:
            await real_sleep_async(CHECK_SECS)
            await self.report()

    async def report(self) -> None:
        """Sends the report, if it has changed or is due again."""
        error = supervision.deploy_error()[:DEPLOY_ERROR_SIZE_MAX]
        report = ReportDeploy(self._worker_id, self._node_id, self._is_retired, error)
        is_due = self._repeat_at is not None and self._repeat_at <= time.monotonic()
        if report == self._sent and not is_due:
            return
        self._sent = report
        self._repeat_at = time.monotonic() + REPEAT_SECS
        try:
            await self._send(report)
        except TaskqError as failure:
            _log.debug("The state of the deploy was not reported: %s", failure)

    def _note_retirement(self) -> None:
        self._is_retired = True


def reporter_for(uplink: Uplink) -> DeployReporter | None:
    """Returns a reporter if `taskq up` has started this worker, and otherwise None."""
    if uplink.client is None or not supervision.is_reloadable():
        return None
    return DeployReporter(uplink.client.call, uplink.worker_id)
