"""Checks all client connections once a second, and closes those that must not stay open.

This *sweep* enforces all connection timeouts, so no request needs its own timer. A faster timer
closes abandoned connections, and sends signs of life (see `Greeter.show_life`).
"""

import asyncio
import select
from collections.abc import Iterable
from typing import TYPE_CHECKING

import structlog

from cluster.server.connections.session import ClientSession

if TYPE_CHECKING:
    from cluster.server.connections.sessions import Sessions

# This module is a helper of `sessions.py`, and logs under that module's name.
log = structlog.get_logger("cluster.server.connections.sessions")

SWEEP_SECS = 1.0
# The time between signs of life. Clients count on several within `liveness.SILENT_SECONDS`.
LIFE_SECS = 0.5
# The `poll` event for a peer that has closed its connection, or 0 if the system has none.
_PEER_CLOSED: int = getattr(select, "POLLRDHUP", 0)


class Sweep:
    """Runs the periodic check of a node's sessions."""

    def __init__(self, sessions: Sessions) -> None:
        self._sessions = sessions
        self._timer: asyncio.TimerHandle | None = None  # the timer of the next sweep
        self._life_timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        """Starts both timers."""
        self._timer = self._sessions.loop.call_later(SWEEP_SECS, self._sweep)
        self._life_timer = self._sessions.loop.call_later(LIFE_SECS, self._show_life)

    def stop(self) -> None:
        """Cancels both timers."""
        for timer in (self._timer, self._life_timer):
            if timer is not None:
                timer.cancel()

    def _show_life(self) -> None:
        sessions = self._sessions
        self._life_timer = sessions.loop.call_later(LIFE_SECS, self._show_life)
        for session in _departed(sessions.clients.authenticated):
            session.abort("gone")
        sessions.greeter.show_life()

    def _sweep(self) -> None:
        """Closes connections that have timed out, or use too much memory."""
        sessions = self._sessions
        self._timer = sessions.loop.call_later(SWEEP_SECS, self._sweep)
        now = sessions.loop.time()
        for session in sessions.all():
            session.review()
            reason = self._overdue(session, now)
            if reason:
                log.debug("a connection was closed", reason=reason, address=session.peer)
                session.abort(reason)
        for uploader in sessions.uploads.overdue():
            log.warning(
                "a connection was closed: its large request was arriving too slowly, and those of"
                " other clients were waiting for it",
                reason="memory",
                address=uploader.peer,
            )
            uploader.abort("memory")
        if sessions.memory.stays_full():
            sessions.memory.close_largest([*sessions.all(), *sessions.remotes.all()])
        sessions.memory.resume_reading()
        sessions.uploads.give_turns()

    def _overdue(self, session: ClientSession, now: float) -> str:
        """Returns the reason why a session has timed out, or "" if it has not."""
        idle_secs = self._sessions.quota.idle_secs
        # `closing_at` is when the connection began to close, and `stuck_at` is when the client
        # stopped reading its answers. Each is 0 if that has not happened.
        if session.closing_at:
            if now - session.closing_at > idle_secs:
                return "does not read"
            return ""
        if not session.open and now - session.opened_at > self._sessions.quota.hello_secs:
            return "no hello"
        if session.stuck_at and now - session.stuck_at > idle_secs:
            return "does not read"
        if session.reading.is_idle(now, idle_secs):
            return "idle"
        return ""


def _departed(sessions: Iterable[ClientSession]) -> list[ClientSession]:
    """Returns the paused sessions whose clients have disconnected.

    Normally a disconnection is noticed only by reading, and a paused session does not read. Without
    this check, a departed worker's waiting claims would still be given tasks. The check needs
    Linux. On other systems, such a session stays open until its requests have ended.
    """
    paused = {session.descriptor(): session for session in sessions if session.reading.is_paused}
    paused.pop(-1, None)  # those without a socket
    if not paused or not _PEER_CLOSED:
        return []
    poll = select.poll()
    for fd in paused:
        poll.register(fd, _PEER_CLOSED)
    return [paused[fd] for fd, _ in poll.poll(0)]
