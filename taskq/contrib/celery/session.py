"""Holds the state that all channels of one kombu connection share.

The Celery transport creates a `Session` for each connection. Network requests run on the taskq
client's event loop, in a background thread. The session also lets that thread wake the program's
thread when a message arrives.
"""

import asyncio
import logging
import math
import os
import socket
from collections.abc import Coroutine
from typing import Any

from taskq.client.asynchronous import TIMEOUT_SECONDS
from taskq.client.runtime.loop_thread import loop_thread
from taskq.contrib.celery.declarations import Declarations
from taskq.contrib.celery.exchanges import Exchanges
from taskq.contrib.celery.internals import is_service
from taskq.contrib.celery.location import Location, Options, request_timeout, wait_for
from taskq.contrib.celery.records import QueueRecord
from taskq.contrib.celery.upkeep import DeadLetters, Upkeep
from taskq.errors import TaskqError

_log = logging.getLogger("taskq.celery")


class Session:
    """The shared components and timeouts of one connection.

    `connect_timeout` is Celery's setting `broker_connection_timeout`.
    """

    def __init__(self, location: Location, options: Options, connect_timeout: float | None) -> None:
        self.location = location
        self.options = options
        self.declarations = Declarations(location, options.lease, self.wake, self._on_queue_use)
        self.exchanges = Exchanges(location, options, self.declarations, self._expect)
        self.dead_letters = DeadLetters(location, options, self.exchanges)
        self.upkeep = Upkeep(location, self.dead_letters)
        self._connect_timeout = connect_timeout or TIMEOUT_SECONDS
        self._cleanup_tasks: set[asyncio.Task[None]] = set()
        self._pid = os.getpid()
        # The reading and writing ends of the socket pair that `wake` uses. See `alarm`.
        self._sockets: tuple[socket.socket, socket.socket] | None = None

    # `declarations` and `exchanges` need to call `upkeep`, but are created before it. They
    # therefore receive these two forwarding methods.

    def _on_queue_use(self, record: QueueRecord) -> None:
        self.upkeep.watch(record)

    async def _expect(self, queue: str, lifetime: float, seconds: float) -> None:
        await self.upkeep.expect(queue, lifetime, seconds)

    @property
    def connect_seconds(self) -> float:
        """How long an attempt to connect may take."""
        return min(self._connect_timeout, self.options.connect_seconds or self._connect_timeout)

    def seconds(self) -> float:
        """Returns the timeout of a request. After a timeout, kombu decides whether to retry."""
        # In a worker or Celery beat, no user is waiting, so the configured timeouts do not apply.
        if is_service():
            return request_timeout()
        if self.location.client.channel.connected:
            return request_timeout(self.options.answer_seconds or self._connect_timeout)
        # The request must connect first, so the timeout for connecting also applies.
        return request_timeout(min(self.connect_seconds, self.options.answer_seconds or math.inf))

    def clean_up(self, work: Coroutine[Any, Any, None]) -> None:
        """Runs a clean-up that may safely fail, such as removing a record that will expire anyway.

        A failure is only logged. In a worker or Celery beat, the clean-up runs in the background,
        because this method may be called from a signal handler.
        """
        if is_service():
            loop_thread().loop.call_soon_threadsafe(self._start_cleanup, work)
        else:
            wait_for(_logging_failure(work))

    def _start_cleanup(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(_logging_failure(work))
        self._cleanup_tasks.add(task)
        task.add_done_callback(self._cleanup_tasks.discard)

    @property
    def is_inherited(self) -> bool:
        """Whether this process inherited the session through a fork.

        Such a process must not touch the messages and events that its parent holds.
        """
        return self._pid != os.getpid()

    def alarm(self) -> socket.socket:
        """Returns a socket that becomes readable whenever `wake` is called.

        Both event loops and green threads can wait for a socket. It is created on first use,
        because a connection that only publishes does not need it.
        """
        if self._sockets is None:
            reader, writer = socket.socketpair()
            writer.setblocking(False)
            self._sockets = reader, writer
        reader, _ = self._sockets
        return reader

    def wake(self) -> None:
        """Signals that there may be a message to deliver. Any thread may call this method."""
        sockets = self._sockets
        try:
            if sockets is not None:
                _, writer = sockets
                writer.send(b"!")
        except OSError:
            pass  # the socket is closed, or it is full and the reader will wake anyway

    def sleep(self, seconds: float | None) -> None:
        """Waits up to `seconds` for a call of `wake`.

        Returns immediately if `wake` was called since the last sleep.
        """
        alarm = self.alarm()
        alarm.settimeout(seconds)
        try:
            alarm.recv(4096)
        except TimeoutError, BlockingIOError:
            pass  # the caller checks its own deadline

    def close(self, seconds: float) -> None:
        """Sends the remaining events, and deletes the connection's exclusive queues.

        `seconds` is the timeout of each request.
        """
        if self.is_inherited:
            return
        wait_for(self._close(seconds))
        sockets = self._sockets
        self._sockets = None
        for endpoint in sockets or ():
            endpoint.close()

    async def _close(self, seconds: float) -> None:
        self.upkeep.close()
        await asyncio.gather(*self._cleanup_tasks)
        await asyncio.gather(
            self.exchanges.close(seconds), _logging_failure(self.declarations.close(seconds))
        )


async def _logging_failure(work: Coroutine[Any, Any, None]) -> None:
    try:
        await work
    except TaskqError as error:
        _log.warning("could not remove a consumer or temporary queue; it will expire: %s", error)
