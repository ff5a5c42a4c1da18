"""Defines `Broker`, the in-memory broker that tests use in place of a real cluster."""

import os
import threading
from collections.abc import Callable, Mapping
from contextlib import ExitStack
from datetime import UTC, datetime
from functools import partial
from typing import Self

from taskq.app.application import App
from taskq.app.apps import APPS
from taskq.app.publishing import function_of
from taskq.client.asynchronous import TIMEOUT_SECONDS, AsyncClient
from taskq.client.blocking import Client
from taskq.client.calls.moment import Duration, datetime_of, duration_ms, wall_ms
from taskq.client.network.address import APP_URL_VARIABLE, URL_VARIABLE
from taskq.client.read_ahead import forget_fetched
from taskq.client.runtime.eager import brokers as eager_brokers
from taskq.client.runtime.eager import is_on as runs_eagerly
from taskq.client.runtime.eager import paused
from taskq.client.submitting.lookups import forget_lookups
from taskq.machine.live.state import CancelWanted
from taskq.messages.catalogue import Function, GetFunction
from taskq.testing.eager import EagerWorker
from taskq.testing.engine import Engine
from taskq.testing.port import LoopbackPort
from taskq.testing.runner import Runner
from taskq.testing.session import MemorySession
from taskq.testing.transport import URL, BrokerEnd, memory_channel


class Broker:
    """An in-memory broker with a virtual clock, which runs in the test's own process.

        with Broker() as broker:
            handle = broker.client().submit("mails", b"hello", delay=60)
            broker.advance(60)  # The task is now ready.

    The clock stands still until you call `advance`. Leases, delays, retries, TTLs and retention all
    follow that clock. The broker can be used from several threads and event loops.

    So that tests do not hang, two kinds of waits end after their duration in real time, even if you
    never call `advance`:

    1. Requests such as `claim(wait=...)` or `result(timeout=...)`.

    2. A workflow's pause between two attempts to take a lock. This applies only on a worker that is
       connected through `Broker.url`.

    The arguments are:

    - `start`: the clock's initial time, as a timezone-aware datetime. It defaults to now.
    - `settings`: overrides for the fields of `taskq.machine.settings.Settings`, such as
      `{"queue_depth_threshold": 2}`. Durations are in milliseconds.
    - `eager`: whether a submit runs its task before it returns; see `Broker.eager`.

    Raises ValueError for an unknown setting.
    """

    def __init__(
        self,
        *,
        start: datetime | None = None,
        settings: Mapping[str, int] | None = None,
        eager: bool = False,
    ) -> None:
        start_ms = wall_ms(start or datetime.now(UTC), "start")
        self._has_own_start = start is not None
        # The lock is needed because blocking clients run their event loop in another thread.
        self._lock = threading.RLock()
        self._engine = Engine(start_ms, settings or {}, self._cancel)
        # The open connections, oldest first. The dict serves as an ordered set.
        self._sessions: dict[MemorySession, None] = {}
        self._clients: list[Client] = []
        self._runners: dict[App, Runner] = {}
        self._port: LoopbackPort | None = None
        self._closed = False
        # Held while a runner is created, so that an app's start hooks run only once.
        self._runners_lock = threading.RLock()
        # The apps in which an eager broker looks for a task first.
        self._own_apps: list[App] = []
        self._eager_worker: EagerWorker | None = None
        # Undoes the changes that the broker has made to its process.
        self._cleanup = ExitStack()
        self.eager = eager

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the blocking clients and all connections. Calling it again has no effect."""
        self.eager = False
        with self._cleanup:
            self._close()

    def _close(self) -> None:
        while self._runners:
            _, runner = self._runners.popitem()
            runner.close()
        self._closed = True
        clients = self._clients
        self._clients = []
        for client in clients:
            client.close()
        port = self._port
        self._port = None
        if port is not None:
            port.close()
        self.disconnect()

    @property
    def eager(self) -> bool:
        """Whether a submit runs its task before it returns.

        You can switch [eager mode](reference/testing.md#eager-mode) at any time. Once it has been
        on, every app in the process submits to this broker, until the broker is closed.
        """
        return self._eager_worker in eager_brokers

    @eager.setter
    def eager(self, is_eager: bool) -> None:
        if self._eager_worker is not None and self.eager:
            eager_brokers.remove(self._eager_worker)
        if not is_eager:
            return
        if self._closed:
            raise RuntimeError("eager: the broker is closed")
        self._receive_all_submits()
        self._eager_worker = self._eager_worker or EagerWorker(
            self._engine,
            self._lock,
            self._move_clock,
            self._catch_up,
            self.client(),
            self._runner_of,
            self._own_apps,
        )
        eager_brokers.append(self._eager_worker)

    def _receive_all_submits(self) -> None:
        """Points all apps, and all clients without a URL, at this broker until it is closed."""
        for name in (URL_VARIABLE, APP_URL_VARIABLE):
            if os.environ.get(name) != self.url:
                self._cleanup.callback(_restore_variable, name, os.environ.get(name))
                os.environ[name] = self.url

    def client(self, *, timeout: Duration = TIMEOUT_SECONDS, name: str | None = None) -> Client:
        """Returns a new blocking client, which is closed together with the broker.

        `timeout` and `name` have the same meaning as for `Client`.
        """
        client = Client(URL)
        # A blocking client wraps an async client. Substitute one that is connected in memory.
        client.core = self.async_client(timeout=timeout, name=name)
        self._clients.append(client)
        return client

    def async_client(
        self, *, timeout: Duration = TIMEOUT_SECONDS, name: str | None = None
    ) -> AsyncClient:
        """Returns a new asyncio client. Close it on its own event loop, as `async with` does.

        `timeout` and `name` have the same meaning as for `AsyncClient`.
        """
        client = AsyncClient(URL)
        client.channel = memory_channel(self.connect, timeout, name)
        return client

    @property
    def url(self) -> str:
        """The URL for code that makes its own connection, such as a worker or the command line.

        The first access opens a free port on 127.0.0.1.
        """
        if self._port is None:
            self._port = LoopbackPort(self.connect)
        return self._port.url

    def disconnect(self) -> None:
        """Drops all connections, as a node's restart would.

        Clients reconnect automatically, and no data is lost.
        """
        with self._lock:
            sessions = self._sessions
            self._sessions = {}
            for session in sessions:
                session.close()

    @property
    def now(self) -> datetime:
        """The current time on the broker's clock, in UTC."""
        with self._lock:
            moment = datetime_of(self._engine.wall_ms)
        assert moment is not None
        return moment

    @property
    def elapsed(self) -> float:
        """The number of seconds by which the broker's clock has been advanced."""
        with self._lock:
            return self._engine.elapsed_ms / 1000

    def advance(self, duration: Duration) -> None:
        """Moves the clock forward by `duration`, which is a number of seconds or a timedelta.

        Events in that period happen in order, each at its due time. For example, leases expire, and
        delayed tasks become ready. An eager broker also runs those tasks.
        """
        ms = duration_ms(duration, "duration")
        if self._eager_worker is not None and self.eager and runs_eagerly():
            self._eager_worker.advance(ms)
        else:
            self._move_clock(ms)

    def _catch_up(self) -> None:
        """Keeps an eager broker's date from falling behind the real one, unless it has a `start`.

        The code under test computes dates, such as the option `at`, from the real time.
        """
        if self.eager and not self._has_own_start:
            with self._lock:
                self._engine.raise_date(wall_ms(datetime.now(UTC), "now"))

    def _move_clock(self, ms: int) -> None:
        with self._lock:
            self._engine.advance(ms)
        # Tasks may have been deleted by now, so clients must discard their prefetched results.
        forget_fetched()

    def run(self, app: App, *, replay: bool = False) -> int:
        """Runs an app's tasks one at a time until none is ready. Returns the number of runs.

            handle = add.submit(1, 2)
            broker.run(app)
            assert handle.result() == 3

        The clock does not move, so sleeps, delays and retries wait until you call `advance`.
        From the first call on, tasks that are submitted by name get the app's options.

        - `app`: the app, which must be connected to this broker's `url`.
        - `replay`: whether to replay each workflow from the start after every step. This reveals
          workflow code that is not deterministic.
        """
        with paused():
            return self._runner_of(app).run(replay=replay)

    def _runner_of(self, app: App) -> Runner:
        with self._runners_lock, paused():
            if app not in self._runners:
                self._runners[app] = Runner(app, self.client(), lambda: self.now, self._move_clock)
                forget_lookups()
            return self._runners[app]

    def _find_function(self, query: GetFunction) -> Function | None:
        """Describes a function of an app that this broker runs, as if a worker had published it."""
        apps = [*self._runners, *self._own_apps]
        if self.eager:  # An eager broker runs the tasks of every app.
            apps += reversed(list(APPS))
        owners = [app for app in apps if query.name in app.tasks]
        if not owners:
            return None

        def closeness(app: App) -> tuple[bool, bool]:
            return app.tasks[query.name].queue == query.queue, query.queue in app.worker_queues()

        # This broker runs an app's tasks in every queue, so any owner may run the task.
        function = function_of(max(owners, key=closeness).tasks[query.name])
        return function and function._replace(queue=query.queue)

    def check(self) -> None:
        """Asserts that every submitted task is either still stored or counted as removed."""
        with self._lock:
            self._engine.machine.check()

    def connect(
        self,
        send: Callable[[bytes], object],
        hang_up: Callable[[], object],
        later: Callable[[float, Callable[[], None]], object],
        *,
        ends_pauses: bool = False,
    ) -> BrokerEnd:
        """Opens a connection for one of this package's transports, and returns the broker's end.

        `MemorySession` describes the arguments.
        """

        def later_with_lock(secs: float, callback: Callable[[], None]) -> object:
            return later(secs, partial(self._locked, callback))

        session = MemorySession(
            self._engine,
            self._find_function,
            send,
            hang_up,
            later_with_lock,
            ends_pauses=ends_pauses,
        )
        with self._lock:
            self._sessions[session] = None
        if self._closed:
            session.close()
        return BrokerEnd(partial(self.receive, session), partial(self.forget, session))

    def _locked(self, callback: Callable[[], None]) -> None:
        with self._lock:
            callback()

    def receive(self, session: MemorySession, data: bytes) -> None:
        """Handles bytes that a client has sent."""
        with self._lock:
            session.receive(data)

    def forget(self, session: MemorySession) -> None:
        """Removes the session of a client that has disconnected."""
        with self._lock:
            self._sessions.pop(session, None)
            session.lose()

    def _cancel(self, wanted: CancelWanted) -> None:
        """Tells a worker to stop a task, using the worker's newest connection."""
        for session in reversed(self._sessions):
            if wanted.worker_id in session.workers:
                session.cancel(wanted.task_id, wanted.token)
                return


def _restore_variable(name: str, value: str | None) -> None:
    if value is None:
        os.environ.pop(name, None)
    else:
        os.environ[name] = value
