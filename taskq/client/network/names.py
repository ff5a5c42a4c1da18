"""Resolves host names, for clients and for nodes.

Each lookup runs in its own daemon thread. An unresponsive DNS server therefore blocks only that
lookup, and does not delay the exit of the process.

The event loop's executor is not used, because Python shuts executors down when the main thread
returns. Other threads may still need to connect after that.
"""

import asyncio
import codecs
import ipaddress
import socket
import threading
from collections.abc import Awaitable, Callable
from typing import Any

from taskq.client.runtime.loop_thread import is_shared
from taskq.client.runtime.shield import shielded

# A resolved address, as the pair (address family, socket address).
Place = tuple[int, tuple[Any, ...]]
# Resolves a host and port. It raises OSError if the name is unknown.
Resolver = Callable[[str, int], Awaitable[list[Place]]]

# If a lookup takes longer than this, the previous answer is used instead (RFC 8767).
SLOW_SECONDS = 0.25
# The maximum number of previous answers to keep.
ANSWER_COUNT_MAX = 256

# `getaddrinfo` needs this codec. Load it now, because the import could hang in a child that was
# forked while another thread was importing a module.
codecs.lookup("idna")


async def look_up(host: str, port: int) -> list[Place]:
    """Returns the addresses of a host, in the system's order of preference.

    There is no timeout. Raises OSError if the lookup fails or the host name is invalid.
    """
    if is_number(host):
        return _resolve(host.encode(), port)  # This does not block for an IP address.
    loop = asyncio.get_running_loop()
    future: asyncio.Future[list[Place]] = loop.create_future()

    def deliver(places: list[Place], error: OSError | None) -> None:
        if future.done():
            return
        if error is None:
            future.set_result(places)
        else:
            future.set_exception(error)

    def run() -> None:
        places: list[Place] = []
        failure = None
        try:
            places = _resolve(host, port)
        except OSError as error:
            failure = error
        except Exception as error:  # noqa: BLE001  # passed on to the caller
            failure = OSError(f"the look-up failed: {error!r}")
        try:
            loop.call_soon_threadsafe(deliver, places, failure)
        except RuntimeError:
            pass  # the loop was closed meanwhile

    try:
        threading.Thread(target=run, name=f"taskq-look-up {host}", daemon=True).start()
    except RuntimeError as error:
        # No thread can be started. Fall back to a blocking lookup in two cases:
        # - Python is shutting down. `atexit` functions cannot start threads.
        # - The loop is taskq's own (`is_shared`), whose clients must work without threads.
        may_block = "shutdown" in str(error) or is_shared(loop)
        if not may_block:
            raise OSError(f"no thread for the look-up of {host}: {error}") from error
        return _resolve(host, port)
    return await future


def is_number(host: str) -> bool:
    """Returns whether a host is an IP address, which needs no lookup."""
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def may_move(host: str) -> bool:
    """Returns whether a host is a name that could later resolve to a different machine."""
    return not is_number(host) and host != "localhost"


def _resolve(host: str | bytes, port: int) -> list[Place]:
    """Calls the system's blocking resolver, and removes duplicate addresses."""
    try:
        found = socket.getaddrinfo(host, port, type=socket.SOCK_STREAM)
    except ValueError as error:  # This includes the UnicodeError for an empty or overlong label.
        raise OSError(f"{host!r} is not a valid host name") from error
    places = [(int(family), address) for family, _, _, _, address in found]
    return list(dict.fromkeys(places))


class Names:
    """Resolves host names, and falls back to the previous answer while DNS is slow or down.

    Concurrent requests for the same name share one lookup, because a lookup blocks a thread and
    cannot be cancelled.
    """

    def __init__(self, resolver: Resolver = look_up) -> None:
        self._resolver = resolver
        # The lookups in progress, and the last successful answers, by (host, port).
        self._pending: dict[tuple[str, int], asyncio.Future[list[Place]]] = {}
        self._last: dict[tuple[str, int], list[Place]] = {}

    async def places(self, host: str, port: int) -> list[Place]:
        """Returns the addresses of a host. Raises OSError if it cannot be resolved."""
        key = (host, port)
        pending = self._pending.get(key)
        if pending is None:
            pending = asyncio.ensure_future(self._resolver(host, port))
            self._pending[key] = pending
            pending.add_done_callback(lambda done: self._on_lookup_done(key, done))
        # Neither wait below cancels the lookup if this caller is cancelled.
        if key in self._last:
            await asyncio.wait([pending], timeout=SLOW_SECONDS)
            # Check again, because a finished lookup may have replaced or removed the answer.
            if key in self._last:
                return self._last[key]
        return await shielded(pending)

    def _on_lookup_done(self, key: tuple[str, int], done: asyncio.Future[list[Place]]) -> None:
        """Stores the answer of a finished lookup. A permanent error removes the previous answer."""
        self._pending.pop(key, None)
        if done.cancelled():
            return
        error = done.exception()
        if error is None:
            if len(self._last) >= ANSWER_COUNT_MAX:
                self._last.clear()
            self._last[key] = done.result()
        elif getattr(error, "errno", None) != socket.EAI_AGAIN:  # Only EAI_AGAIN is temporary.
            self._last.pop(key, None)

    def stop(self) -> None:
        """Cancels all waits for lookups. Their threads continue until the resolver returns."""
        for pending in self._pending.values():
            pending.cancel()
