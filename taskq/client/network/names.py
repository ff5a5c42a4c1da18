"""Looks up host names, for clients and for nodes.

Each look-up has a daemon thread of its own. The event loop's executor would not do: Python shuts
executors down as soon as the main thread has returned, and other threads may still want to connect.
A dead name server blocks only its own look-up, and does not delay the end of the process.
"""

from __future__ import annotations

import asyncio
import codecs
import ipaddress
import socket
import threading
from collections.abc import Awaitable, Callable
from typing import Any

from taskq.client.runtime.loop_thread import is_shared
from taskq.client.runtime.shield import shielded

# (family, socket address)
Place = tuple[int, tuple[Any, ...]]
# Looks up (host, port). Raises OSError if the name is not known.
Resolver = Callable[[str, int], Awaitable[list[Place]]]

# If the name server takes longer than this, its last answer is used meanwhile (RFC 8767).
SLOW_SECONDS = 0.25
# How many last answers are kept.
ANSWER_COUNT_MAX = 256

# `getaddrinfo` encodes names with this codec. It is loaded here, not at first use: a child that was
# forked while another thread imported something might never get it.
codecs.lookup("idna")


async def look_up(host: str, port: int) -> list[Place]:
    """The places of a host, in the order in which the system names them. There is no time-out.

    Raises OSError, also for an invalid host name."""
    if is_number(host):
        return _ask(host.encode(), port)  # answered at once
    loop = asyncio.get_running_loop()
    found: asyncio.Future[list[Place]] = loop.create_future()

    def tell(places: list[Place], error: OSError | None) -> None:
        if found.done():
            return
        if error is None:
            found.set_result(places)
        else:
            found.set_exception(error)

    def run() -> None:
        places: list[Place] = []
        failure = None
        try:
            places = _ask(host, port)
        except OSError as error:
            failure = error
        except Exception as error:  # noqa: BLE001  # passed on to the caller
            failure = OSError(f"the look-up failed: {error!r}")
        try:
            loop.call_soon_threadsafe(tell, places, failure)
        except RuntimeError:
            pass  # the loop was closed meanwhile

    try:
        threading.Thread(target=run, name=f"taskq-look-up {host}", daemon=True).start()
    except RuntimeError as error:
        if "shutdown" not in str(error) and not is_shared(loop):
            raise OSError(f"no thread for the look-up of {host}: {error}") from error
        # Functions of `atexit` run when Python (3.12 and later) no longer starts threads, and
        # blocking clients also work in a process that has none.
        return _ask(host, port)
    return await found


def is_number(host: str) -> bool:
    """Whether it is an IP address, which needs no look-up."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def may_move(host: str) -> bool:
    """Whether it is a name that may lead to another machine tomorrow."""
    return not is_number(host) and host != "localhost"


def _ask(host: str | bytes, port: int) -> list[Place]:
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except ValueError as error:  # UnicodeError is one: a part too long or empty
        raise OSError(f"{host!r} is not a valid host name") from error
    return list(dict.fromkeys((int(family), address) for family, _, _, _, address in found))


class Names:
    """Looks names up, with at most one look-up for each name at a time: a look-up blocks a thread
    and cannot be cancelled. While the name server is slow or down, its last answer is used."""

    def __init__(self, resolver: Resolver = look_up) -> None:
        self._resolver = resolver
        self._pending: dict[tuple[str, int], asyncio.Future[list[Place]]] = {}
        self._last: dict[tuple[str, int], list[Place]] = {}

    async def places(self, host: str, port: int) -> list[Place]:
        """The places of a host now. Raises OSError."""
        key = (host, port)
        pending = self._pending.get(key)
        if pending is None:
            pending = asyncio.ensure_future(self._resolver(host, port))
            self._pending[key] = pending
            pending.add_done_callback(lambda done: self._forget(key, done))
        # If the caller gives up, the look-up goes on, and the next caller waits for the same one.
        if key in self._last:
            await asyncio.wait([pending], timeout=SLOW_SECONDS)
            if key in self._last:
                return self._last[key]
        return await shielded(pending)

    def _forget(self, key: tuple[str, int], done: asyncio.Future[list[Place]]) -> None:
        self._pending.pop(key, None)
        if done.cancelled():
            return
        error = done.exception()
        if error is None:
            if len(self._last) >= ANSWER_COUNT_MAX:
                self._last.clear()
            self._last[key] = done.result()
        elif getattr(error, "errno", None) != socket.EAI_AGAIN:
            self._last.pop(key, None)

    def stop(self) -> None:
        """Stops waiting for look-ups."""
        for pending in self._pending.values():
            pending.cancel()
