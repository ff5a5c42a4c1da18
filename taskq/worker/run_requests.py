"""Routes the requests with which running workflows store and load their steps.

`Worker` passes each request here, and this module chooses how to send it.
"""

import asyncio

from taskq.client.leases.held import Held
from taskq.messages.steps import LoadSteps, PutSteps, StepsStored
from taskq.worker import step_requests
from taskq.worker.lingering_runs import LingeringRuns
from taskq.worker.output.sender import OutputSender
from taskq.worker.uplink import Uplink
from taskq.workflows.runs.host import Done, Draining


class RunRequests:
    """Sends the step requests of all runs in one worker.

    - `uplink`: the connection to the cluster.
    - `held`: the tasks that the worker has claimed.
    - `output`: sends the text that the runs write.
    - `lingering`: sends the requests that wait for a workflow's next signal or child.
    - `ending`: set when the worker begins to shut down.
    """

    def __init__(
        self,
        uplink: Uplink,
        held: Held,
        output: OutputSender,
        lingering: LingeringRuns,
        ending: asyncio.Event,
    ) -> None:
        self._link = uplink.link
        self._client = uplink.client
        self._held = held
        self._output = output
        self._lingering = lingering
        self._ending = ending

    def ask(self, command: PutSteps | LoadSteps, done: Done) -> None:
        """Sends a request from the worker's loop, and calls `done` with the reply or an error."""

        def deliver(reply: object) -> None:
            done(self._with_drain_notice(reply))

        def send() -> None:
            step_requests.ask(self._link, self._held, command, deliver)

        if type(command) is PutSteps:
            self._output.flush(command.token, send)  # a step's output is stored before its result
        elif type(command) is LoadSteps and command.wait_ms > 0:
            self._lingering.read(command, done)
        else:
            send()

    def ask_directly(self, command: PutSteps | LoadSteps) -> object:
        """Sends a request from the run's own thread, and blocks until the reply arrives.

        Returns the reply, or None if the caller must use `ask` instead.
        """
        # If the run may have unsent output, only `ask` can store that output first.
        if self._client is None or self._output.may_have(command.token):
            return None
        if type(command) is LoadSteps and command.wait_ms > 0:
            return None  # only the worker's loop can interrupt a lingering read
        reply = step_requests.ask_directly(self._client.channel, self._held, command)
        return self._with_drain_notice(reply)

    def _with_drain_notice(self, reply: object) -> object:
        """Wraps a `StepsStored` reply in `Draining` if the worker is shutting down."""
        if isinstance(reply, StepsStored) and self._ending.is_set():
            return Draining(reply)
        return reply
