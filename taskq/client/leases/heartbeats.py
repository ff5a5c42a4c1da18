"""Sends a worker's heartbeats, which extend the leases on its tasks.

Each lease is identified by a token. The reply to a heartbeat lists the tokens whose leases were
lost, and the tokens whose tasks were cancelled. This module passes both on to the holder, which is
the component that runs the tasks.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable

from taskq.client.leases.contact import FAILURES, Contact
from taskq.client.leases.held import Held
from taskq.client.leases.holder import CANCEL_REQUESTED, LEASE_LOST, Holder
from taskq.client.leases.link import WorkerLink
from taskq.client.worker_session import HEARTBEAT_SECONDS
from taskq.errors import PermissionDenied, TaskqError


class WorkerLost(TaskqError):
    """The worker had no contact with the cluster for `max_inactivity` and gave up its tasks."""


class Heartbeats:
    """The heartbeat loop of one worker.

    `dismiss` is called for each reply that asks the whole worker to stop.
    """

    def __init__(
        self,
        link: WorkerLink,
        holder: Holder,
        held: Held,
        contact: Contact,
        dismiss: Callable[[], None],
    ) -> None:
        self._dismiss = dismiss
        # Set this event when the next heartbeat becomes due earlier than planned.
        self.sooner = asyncio.Event()
        self._link = link
        self._holder = holder
        self._held = held
        self._contact = contact

    async def send_all(self, silence_secs_max: float) -> None:
        """Sends each heartbeat when it is due.

        Raises WorkerLost once the cluster has been silent for longer than `silence_secs_max`.
        """
        contact = self._contact
        while True:
            try:
                async with asyncio.timeout_at(self._held.heartbeat_due()):
                    await self.sooner.wait()
                self.sooner.clear()
                continue  # The due time has changed, so wait again.
            except TimeoutError:
                pass  # The heartbeat is due.
            deadline = contact.now() + HEARTBEAT_SECONDS
            await self.send_one()
            # `send_one` times out at `deadline`, and returns later only if this process was
            # stalled. Time after the deadline therefore does not count as the cluster's silence.
            silent_secs = min(contact.now(), deadline) - contact.answered_at
            if silent_secs > silence_secs_max:
                raise WorkerLost(
                    f"The cluster has not answered for {silent_secs:.0f} s, so the worker gave up"
                    " its tasks (max_inactivity)."
                )

    async def send_one(self) -> None:
        """Sends a heartbeat now, and acts on its answer."""
        held = self._held
        sent_at = self._contact.now()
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
                task = held.lose(token)
                if task is not None:
                    self._holder.stop(task, LEASE_LOST)
            for token in reply.cancel:
                self.cancel(token)
            if reply.stop:
                self._dismiss()

    def cancel(self, token: int) -> None:
        """Handles a cancellation, which came in a heartbeat's reply or was pushed by a node."""
        task = self._held.cancel(token)
        if task is not None:
            self._holder.stop(task, CANCEL_REQUESTED)
