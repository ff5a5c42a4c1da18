"""What the channels of one of kombu's connections share."""

from __future__ import annotations

import os
import socket
from typing import Any

from taskq.contrib.celery.declarations import Declarations
from taskq.contrib.celery.exchanges import Exchanges
from taskq.contrib.celery.location import Location, wait_for
from taskq.contrib.celery.options import Options


class Session:
    """`exchange_declarations` is kombu's table of the exchanges that the connection declared."""

    def __init__(
        self, location: Location, options: Options, exchange_declarations: dict[str, Any]
    ) -> None:
        self.location = location
        self.options = options
        self.exchange_declarations = exchange_declarations
        self.exchanges = Exchanges(location)
        self.declarations = Declarations(location, self.exchanges, self.wake)
        self._pid = os.getpid()
        self._sockets: tuple[socket.socket, socket.socket] | None = None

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
        """Waits at most `seconds` for the last events to be sent."""
        if self.is_inherited:
            return
        wait_for(self.exchanges.close(seconds))
        sockets, self._sockets = self._sockets, None
        for one in sockets or ():
            one.close()
