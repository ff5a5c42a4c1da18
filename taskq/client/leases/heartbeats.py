"""Sends a worker's heartbeats, which extend the leases on its tasks.

Each lease is identified by a token. The reply to a heartbeat lists the tokens whose leases were
lost, and the tokens whose tasks were cancelled. This module passes both on to the holder, which is
the component that runs the tasks.

An unanswered heartbeat is repeated after `HEARTBEAT_SECONDS`, because it may have been lost. But a
busy cluster may answer every heartbeat later than that. So one heartbeat at a time is *patient*:
its answer is awaited in the background, while the repetitions go out.
"""

import asyncio
from collections.abc import Awaitable, Callable, Coroutine
from typing import Any

from taskq.client.leases.contact import FAILURES, Contact
from taskq.client.leases.held import Held
from taskq.client.leases.holder import CANCEL_REQUESTED, LEASE_LOST, Holder
from taskq.client.leases.link import WorkerLink
from taskq.client.worker_session import HEARTBEAT_SECONDS, LATE_HEARTBEAT_SECONDS
from taskq.errors import PermissionDenied, RequestRefused, TaskqError
from taskq.results import HeartbeatReply

# Takes the tokens, the processor use and the memory use.
SendHeartbeat = Callable[[list[int], int, int], Awaitable[HeartbeatReply]]


class WorkerLost(TaskqError):
    """The worker had no contact with the cluster for `max_inactivity` and gave up its tasks."""


class Heartbeats:
    """The heartbeat loop of one worker.

    `dismiss` is called for each reply that asks the whole worker to stop. `spawn` runs a coroutine
    in the background, until the worker ends.
    """

    def __init__(
        self,
        link: WorkerLink,
        holder: Holder,
        held: Held,
        contact: Contact,
        dismiss: Callable[[], None],
        spawn: Callable[[Coroutine[Any, Any, None]], asyncio.Task[None]],
    ) -> None:
        self._spawn = spawn
        self._patient: asyncio.Task[None] | None = None  # The latest patient heartbeat.
        # Sends a heartbeat whose answer may be late.
        self.send_patiently: SendHeartbeat = getattr(link, "patient_heartbeat", link.heartbeat)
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
        """Sends a heartbeat now, and waits up to `HEARTBEAT_SECONDS` until it is answered."""
        sent_at = self._contact.now()
        self._held.heartbeat_sent(sent_at)
        if self._patient is not None and not self._patient.done():
            await self._exchange(self._link.heartbeat, sent_at, HEARTBEAT_SECONDS)
            return
        exchange = self._exchange(self.send_patiently, sent_at, LATE_HEARTBEAT_SECONDS)
        self._patient = self._spawn(exchange)
        await asyncio.wait([self._patient], timeout=HEARTBEAT_SECONDS)

    async def _exchange(self, send: SendHeartbeat, sent_at: float, timeout_secs: float) -> None:
        """Sends a heartbeat, and acts on its answer."""
        held = self._held
        usage = self._holder.usage()
        try:
            async with asyncio.timeout(timeout_secs):
                reply = await send(held.tokens(), *usage)
        except PermissionDenied as error:
            self._holder.failed(error)
        except FAILURES as error:
            # A missing answer is no outage if the cluster has answered something else meanwhile.
            if isinstance(error, RequestRefused) or self._contact.answered_at <= sent_at:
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
