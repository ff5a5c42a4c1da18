"""Extends the leases in time, and tells the holder of those that are lost or cancelled."""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from taskq.client.leases.contact import FAILURES, Contact
from taskq.client.leases.held import Held
from taskq.client.leases.holder import Holder
from taskq.client.leases.link import WorkerLink
from taskq.client.worker_session import HEARTBEAT_SECONDS
from taskq.errors import PermissionDenied, TaskqError


class WorkerLost(TaskqError):
    """The worker had no contact with the cluster for `max_inactivity` and gave up its tasks."""


class Heartbeats:
    """The heartbeats of one worker. `sooner` is set when the next has become due earlier.
    `dismiss` is called for each answer that asks the worker to stop."""

    def __init__(
        self,
        link: WorkerLink,
        holder: Holder,
        held: Held,
        contact: Contact,
        dismiss: Callable[[], None],
    ) -> None:
        self._dismiss = dismiss
        self.sooner = asyncio.Event()
        self._link = link
        self._holder = holder
        self._held = held
        self._contact = contact

    async def send_all(self, silence_secs_max: float) -> None:
        """Sends heartbeats until the cluster has been silent for so long. Raises WorkerLost."""
        contact = self._contact
        while True:
            try:
                async with asyncio.timeout_at(self._held.heartbeat_due()):
                    await self.sooner.wait()
                self.sooner.clear()
                continue
            except TimeoutError:
                pass
            deadline = contact.now() + HEARTBEAT_SECONDS
            await self.send_one()
            # A heartbeat that ends later than that was held up by this process, not the cluster.
            silent_secs = min(contact.now(), deadline) - contact.answered_at
            if silent_secs > silence_secs_max:
                raise WorkerLost(
                    f"The cluster has not answered for {silent_secs:.0f} s, so the worker gave up"
                    " its tasks (max_inactivity)."
                )

    async def send_one(self) -> None:
        """Sends a heartbeat now, and acts on its answer."""
        held, sent_at = self._held, self._contact.now()
        held.heartbeat_sent(sent_at)
        usage = self._holder.usage()
        try:
            async with asyncio.timeout(HEARTBEAT_SECONDS):
                reply = await self._link.heartbeat(held.tokens(), *usage)
        except PermissionDenied as error:
            self._holder.failed(error)
        except FAILURES as error:
            self._contact.failed(error)
        else:
            self._contact.answered()
            held.heartbeat_answered(sent_at)
            for token in reply.invalid:
                if (task := held.lose(token)) is not None:
                    self._holder.stop(task, True)
            for token in reply.cancel:
                self.cancel(token)
            if reply.stop:
                self._dismiss()

    def cancel(self, token: int) -> None:
        """The cluster asks to cancel a run: in an answer, or by a message of its own."""
        if (task := self._held.cancel(token)) is not None:
            self._holder.stop(task, False)
