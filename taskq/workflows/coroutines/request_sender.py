"""Sends the requests of an async workflow to the cluster, one at a time.

The run's `exchange` decides what to send, and its conductor (`conductor.py`) decides when.
"""

import asyncio
import contextlib
from typing import TYPE_CHECKING

from taskq.messages.steps import LoadSteps, PutSteps

if TYPE_CHECKING:
    from taskq.workflows.coroutines.conductor import Conductor


class RequestSender:
    """Sends the requests of one run, and lets its asyncio tasks wait for the replies."""

    def __init__(self, conductor: Conductor) -> None:
        self._conductor = conductor
        self._run = conductor.run
        # Whether a request to the cluster is in progress.
        self.is_awaiting_reply = False
        # The callers of `wait_for_replies`. They continue when the run has no more requests to
        # send.
        self._reply_waiters: list[asyncio.Future[None]] = []

    async def wait_for_replies(self) -> None:
        """Waits until all requests are answered, even if the run is being ended early."""
        exchange = self._run.exchange
        must_store = exchange.wants_flush and exchange.pending
        must_read = self._run.reader.wants_read
        # Wait if a request is in progress, or if one of three kinds has yet to be sent.
        if self.is_awaiting_reply or must_read or exchange.is_announcing or must_store:
            waiter = self._conductor.loop.create_future()
            self._reply_waiters.append(waiter)
            self._conductor.notify()
            await waiter
        else:
            exchange.wants_flush = False

    def resume_waiters(self) -> bool:
        """Resumes the callers of `wait_for_replies`, and returns whether there were any."""
        if not self._reply_waiters:
            return False
        waiters = self._reply_waiters
        self._reply_waiters = []
        for waiter in waiters:
            if not waiter.done():
                waiter.set_result(None)
        return True

    def send_next(self) -> bool:
        """Sends the run's next request, and returns whether there was one."""
        command = self._run.exchange.request()
        if command is None:
            return False
        self.is_awaiting_reply = True

        def done(reply: object) -> None:
            with contextlib.suppress(RuntimeError):  # the loop was closed
                self._conductor.loop.call_soon_threadsafe(self._on_reply, command, reply)

        try:
            self._run.host.send(command, done)
        except Exception as error:  # noqa: BLE001 - it is the run's failure
            done(error)
        return True

    def _on_reply(self, command: PutSteps | LoadSteps, reply: object) -> None:
        self.is_awaiting_reply = False
        self._run.exchange.answered(command, reply)
        self._conductor.notify()
