"""What the channels of one of kombu's connections share."""

from __future__ import annotations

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
    """`connect_timeout` is Celery's `broker_connection_timeout`."""

    def __init__(self, location: Location, options: Options, connect_timeout: float | None) -> None:
        self.location = location
        self.options = options
        self.declarations = Declarations(location, options.lease, self.wake, self._seen)
        self.exchanges = Exchanges(location, options, self.declarations, self._expect)
        self.dead_letters = DeadLetters(location, options, self.exchanges)
        self.upkeep = Upkeep(location, self.dead_letters)
        self._connect_timeout = connect_timeout or TIMEOUT_SECONDS
        self._tidying: set[asyncio.Task[None]] = set()
        self._pid = os.getpid()
        self._sockets: tuple[socket.socket, socket.socket] | None = None

    def _seen(self, record: QueueRecord) -> None:
        self.upkeep.watch(record)

    async def _expect(self, queue: str, lifetime: float, seconds: float) -> None:
        await self.upkeep.expect(queue, lifetime, seconds)

    @property
    def connect_seconds(self) -> float:
        """How long an attempt to connect may take."""
        return min(self._connect_timeout, self.options.connect_seconds or self._connect_timeout)

    def seconds(self) -> float:
        """The deadline of a request. kombu decides whether to try again after it."""
        if is_service():
            return request_timeout()
        if self.location.client.channel.connected:
            return request_timeout(self.options.answer_seconds or self._connect_timeout)
        return request_timeout(min(self.connect_seconds, self.options.answer_seconds or math.inf))

    def tidy(self, work: Coroutine[Any, Any, None]) -> None:
        """Gives up something that would also run out by itself. A worker does not wait for it: it
        may be in a signal handler."""
        if is_service():
            loop_thread().loop.call_soon_threadsafe(self._begin_tidying, work)
        else:
            wait_for(_logging_failure(work))

    def _begin_tidying(self, work: Coroutine[Any, Any, None]) -> None:
        task = asyncio.create_task(_logging_failure(work))
        self._tidying.add(task)
        task.add_done_callback(self._tidying.discard)

    @property
    def is_inherited(self) -> bool:
        """Whether this is a forked child. It must leave the parent's leases and events alone."""
        return self._pid != os.getpid()

    def alarm(self) -> socket.socket:
        """A socket that is readable after each later `wake`. Event loops and green threads can
        wait for it. Connections that only publish never need one."""
        if self._sockets is None:
            reader, writer = socket.socketpair()
            writer.setblocking(False)
            self._sockets = reader, writer
        return self._sockets[0]

    def wake(self) -> None:
        """There may be something to deliver. For any thread."""
        sockets = self._sockets
        try:
            if sockets is not None:
                sockets[1].send(b"!")
        except OSError:
            pass  # full, so the reader wakes anyway; or just closed

    def sleep(self, seconds: float | None) -> None:
        """Until `wake` is called, or was since the last sleep."""
        alarm = self.alarm()
        alarm.settimeout(seconds)
        try:
            alarm.recv(4096)
        except (TimeoutError, BlockingIOError):
            pass  # the caller looks at its clock

    def close(self, seconds: float) -> None:
        """Sends the last events, and ends exclusive queues. `seconds`: for each request."""
        if self.is_inherited:
            return
        wait_for(self._close(seconds))
        sockets, self._sockets = self._sockets, None
        for one in sockets or ():
            one.close()

    async def _close(self, seconds: float) -> None:
        self.upkeep.close()
        await asyncio.gather(*self._tidying)
        await asyncio.gather(
            self.exchanges.close(seconds), _logging_failure(self.declarations.close(seconds))
        )


async def _logging_failure(work: Coroutine[Any, Any, None]) -> None:
    try:
        await work
    except TaskqError as error:
        _log.warning("could not remove a consumer or temporary queue; it will expire: %s", error)
