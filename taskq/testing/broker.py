"""The broker in memory that a test uses: it makes clients, moves the time, and opens a port."""

from __future__ import annotations

import threading
from collections.abc import Callable, Mapping
from datetime import UTC, datetime
from functools import partial
from typing import Self

from taskq.app.application import App
from taskq.client.asynchronous import TIMEOUT_SECONDS, AsyncClient
from taskq.client.blocking import Client
from taskq.client.calls.moment import Duration, datetime_of, duration_ms, wall_ms
from taskq.client.read_ahead import forget_fetched
from taskq.machine.live.state import CancelWanted
from taskq.testing.engine import Engine
from taskq.testing.port import LoopbackPort
from taskq.testing.runner import Runner
from taskq.testing.session import MemorySession
from taskq.testing.transport import URL, BrokerEnd, memory_channel


class Broker:
    """A broker that lives in the test's own process.

    Its time stands still until `advance` is called. Leases, delays, retries, TTLs and retention all
    use it. A request that waits (`claim(wait=)`, `result(timeout=)`) also ends after that much real
    time, so that no test hangs. So does the pause after which a workflow looks at a lock again, if
    its worker is connected by `url`.

    `start`: the date at which its time begins, with a time zone; default: now. `settings`: limits
    by their names in `taskq.machine.settings.Settings`, with times in milliseconds, for example
    `{"queue_depth_threshold": 2}`. Raises ValueError for an unknown name.

    It can be used from several threads and event loops.
    """

    def __init__(
        self, *, start: datetime | None = None, settings: Mapping[str, int] | None = None
    ) -> None:
        start_ms = wall_ms(start or datetime.now(UTC), "start")
        # Blocking clients run on an event loop in another thread than the test.
        self._lock = threading.RLock()
        self._engine = Engine(start_ms, settings or {}, self._cancel)
        self._sessions: dict[MemorySession, None] = {}
        self._clients: list[Client] = []
        self._runners: dict[App, Runner] = {}
        self._port: LoopbackPort | None = None
        self._closed = False

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the blocking clients and all connections. A second close does nothing."""
        while self._runners:
            self._runners.popitem()[1].close()
        self._closed = True
        clients, self._clients = self._clients, []
        for client in clients:
            client.close()
        port, self._port = self._port, None
        if port is not None:
            port.close()
        self.disconnect()

    # --- clients ----------------------------------------------------------------------------------

    def client(self, *, timeout: Duration = TIMEOUT_SECONDS, name: str | None = None) -> Client:
        """A blocking client. It is closed together with the broker."""
        client = Client(URL)
        client.core = self.async_client(timeout=timeout, name=name)
        self._clients.append(client)
        return client

    def async_client(
        self, *, timeout: Duration = TIMEOUT_SECONDS, name: str | None = None
    ) -> AsyncClient:
        """An asyncio client. Close it on the event loop that uses it (`async with`)."""
        client = AsyncClient(URL)
        client.channel = memory_channel(self.connect, timeout, name)
        return client

    @property
    def url(self) -> str:
        """A url for programs that connect by themselves: a worker, the command line, a client that
        the code under test makes. The first use opens a free port on 127.0.0.1."""
        if self._port is None:
            self._port = LoopbackPort(self.connect)
        return self._port.url

    def disconnect(self) -> None:
        """Breaks all connections, as a restart of a node would. Clients connect again by
        themselves, and nothing is lost."""
        with self._lock:
            sessions, self._sessions = self._sessions, {}
            for session in sessions:
                session.close()

    # --- time -------------------------------------------------------------------------------------

    @property
    def now(self) -> datetime:
        """The broker's date, in UTC."""
        with self._lock:
            moment = datetime_of(self._engine.wall_ms)
        assert moment is not None
        return moment

    @property
    def elapsed(self) -> float:
        """Seconds that have passed since the broker was made."""
        with self._lock:
            return self._engine.elapsed_ms / 1000

    def advance(self, duration: Duration) -> None:
        """Moves the time forward by `duration` (seconds, or a timedelta). Everything that becomes
        due happens in order, at its own moment: a lease ends, a waiting claim gets its task, a
        result expires."""
        ms = duration_ms(duration, "duration")
        with self._lock:
            self._engine.advance(ms)
        forget_fetched()

    def run(self, app: App, *, replay: bool = False) -> int:
        """Runs the app's tasks until none is ready, one at a time, and returns the number of runs.
        Time stands still, so sleeps, delays and retries wait for `advance`.

        With `replay`, a workflow starts again from the top after each step. That shows code which
        works only in its first run. The app must use this broker: see `url`.
        """
        if app not in self._runners:
            self._runners[app] = Runner(app, self.client(), lambda: self.now, self.advance)
        return self._runners[app].run(replay=replay)

    def check(self) -> None:
        """Asserts that no task is missing: submitted = sum over all states + removed."""
        with self._lock:
            self._engine.machine.check()

    # --- connections ------------------------------------------------------------------------------

    def connect(
        self,
        send: Callable[[bytes], object],
        hang_up: Callable[[], object],
        later: Callable[[float, Callable[[], None]], object],
        *,
        ends_pauses: bool = False,
    ) -> BrokerEnd:
        """A connection of a client: for `taskq.testing.transport` and `port`."""
        session = MemorySession(
            self._engine,
            send,
            hang_up,
            lambda secs, act: later(secs, lambda: self._locked(act)),
            ends_pauses=ends_pauses,
        )
        with self._lock:
            self._sessions[session] = None
        if self._closed:
            session.close()
        return BrokerEnd(partial(self.receive, session), partial(self.forget, session))

    def _locked(self, act: Callable[[], None]) -> None:
        with self._lock:
            act()

    def receive(self, session: MemorySession, data: bytes) -> None:
        """Bytes of a client."""
        with self._lock:
            session.receive(data)

    def forget(self, session: MemorySession) -> None:
        """A client has hung up."""
        with self._lock:
            self._sessions.pop(session, None)
            session.lose()

    def _cancel(self, wanted: CancelWanted) -> None:
        """Sends it over the connection on which the worker was heard last."""
        for session in reversed(self._sessions):
            if wanted.worker_id in session.workers:
                session.cancel(wanted.task_id, wanted.token)
                return
