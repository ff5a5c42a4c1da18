"""Defines the relay, which moves tasks and signals from an outbox table to the cluster.

The relay works in *rounds*, each of which sends one batch of rows (see `rounds.py`). A row that
cannot be sent yet is marked as *waiting*. A typical cause is a full queue. The relay retries
waiting rows in periodic passes, called *sweeps*.

Several relays may serve one table, and then take turns (see `database.py`). A `Floor` speeds up
their queries by skipping the ids of deleted rows.
"""

import logging
import math
import threading
import time
from collections.abc import Collection
from contextlib import closing
from typing import Self

from taskq.app.application import App
from taskq.client import Client
from taskq.client.calls.moment import Duration, seconds_of
from taskq.errors import TaskqError
from taskq.outbox.after_commit import STUCK_SECS
from taskq.outbox.connections import Connect
from taskq.outbox.database import Database, connector, problem_of
from taskq.outbox.delivery import RECENT_SECS, REQUEST_SECS, Fate
from taskq.outbox.floor import Floor
from taskq.outbox.rounds import Round, run_round
from taskq.outbox.table import BATCH_COUNT, Census, RowState
from taskq.primitives.tracebacks import hides_variables
from taskq.telemetry.points import outbox_counted

_log = logging.getLogger("taskq.outbox")

POLL_SECS = 0.1
# Rows come in bursts, so the relay polls faster after it has found a row. The pause between polls
# is this fraction of the time since the last row, but at least `_POLL_SECS_MIN`.
_POLL_SHARE = 0.25
_POLL_SECS_MIN = 0.005
# The table is read at least this often, in case another relay has died during its turn.
_IDLE_SECS = 0.5
# The pause between two sweeps of the waiting rows.
_RETRY_SECS = 1.0
# The shortest and the longest pause after a failure. The pause doubles with each failure.
_PAUSE_SECS = (0.05, 2.0)
_DOUBLING_COUNT_MAX = 10
# The interval between two counts of the rows. It is extended if counting would otherwise take more
# than `_CENSUS_SHARE` of the relay's time.
_CENSUS_SECS = 5.0
_CENSUS_SHARE = 0.02


class _DefaultAge(float):
    """Lets `Relay` tell the default `max_age` from the same number passed explicitly."""


MAX_AGE_SECS = _DefaultAge(RECENT_SECS)


class Relay:
    """Sends the rows of an outbox to the cluster, and deletes them. Several relays may run at once.

        Relay("postgresql://shop@db/shop", app).run()

    - `database`: `postgresql://...`, `sqlite:///PATH`, `django:ALIAS`, or a function that returns a
      new connection of psycopg, psycopg2 or sqlite3.
    - `cluster`: an app or a cluster's URL. The default is the environment variable `TASKQ_URL`.
    - `max_age`: submits older than this are marked as refused instead of being sent. By default, a
      submit is refused only if it is over a day old and the cluster may already have run and
      removed its task.
    - `poll`: how often PostgreSQL is polled while the table is idle.

    Call `run`, or use `with Relay(...):` to run the relay in a background thread. Raises ValueError
    for an invalid URL.
    """

    @hides_variables
    def __init__(
        self,
        database: str | Connect,
        cluster: App | str | None = None,
        *,
        max_age: Duration = MAX_AGE_SECS,
        poll: Duration = POLL_SECS,
    ) -> None:
        if isinstance(database, str):
            self._connect, self.name = connector(database)
        elif callable(database):
            self._connect = database
            self.name = "default"
        else:
            raise TypeError(f"database: must be a URL or a function, not {type(database).__name__}")
        self._max_age: float | None = None
        if not isinstance(max_age, _DefaultAge):
            self._max_age = seconds_of(max_age, "max_age")
        self._poll_secs = seconds_of(poll, "poll")
        for name, secs in (("max_age", self._max_age), ("poll", self._poll_secs)):
            if secs == 0:
                raise ValueError(f"{name}: must be more than 0 seconds")
        self._url = cluster.worker_url() if isinstance(cluster, App) else cluster
        self._new_client().close()  # Creating a client validates the URL.
        self._stopping = threading.Event()
        self._thread: threading.Thread | None = None
        # The number of consecutive failures of the database or the cluster.
        self._failure_count = 0

        # For metrics, the number and age of the rows in each state. Empty while reading fails.
        self.census: dict[RowState, Census] = {}
        self.sent_count = 0

        # The monotonic times from which each periodic action is due again.
        self._retry_at = 0.0
        self._census_at = 0.0
        self._stuck_warning_at = 0.0
        self._failure_warning_at = 0.0

        # The current sweep continues after this row id.
        self._sweep_position = 0
        # The row id at which the previous sweep stopped, or 0 if it reached the end.
        self._swept_to = 0
        # The caps that the current sweep has found full, each identified by its error message.
        self._full_caps: set[str] = set()

    def __repr__(self) -> str:
        return f"<Relay of {self.name}>"

    def __enter__(self) -> Self:
        self._stopping.clear()
        self._thread = threading.Thread(target=self.run, name="taskq-outbox", daemon=True)
        self._thread.start()
        return self

    def __exit__(self, *_: object) -> None:
        self.stop()
        if self._thread is not None:
            self._thread.join(REQUEST_SECS)

    def _new_client(self) -> Client:
        return Client(self._url, timeout=REQUEST_SECS, name="taskq outbox relay")

    def stop(self) -> None:
        """Makes `run` return after the current batch. Any thread may call it."""
        self._stopping.set()

    def run(self) -> None:
        """Sends rows until `stop` is called. Database and cluster errors are logged and retried."""
        _log.info("Relaying the outbox of %s.", self.name)
        with self._new_client() as client:
            while not self._stopping.is_set():
                try:
                    with closing(Database(self._connect())) as database:
                        database.listen()
                        self._census_at = 0.0
                        self._serve(database, client)
                except Exception as error:  # noqa: BLE001 - each driver has errors of its own
                    self.census = {}
                    outbox_counted(self.name, None)
                    self._pause("cannot read its table", problem_of(error))

    def drain(self) -> int:
        """Sends the rows that are in the table now, and returns how many were sent.

        Each waiting row gets one more attempt. Unlike `run`, this method raises the errors of the
        database and the client.
        """
        sent_before = self.sent_count
        with self._new_client() as client, closing(Database(self._connect())) as database:
            floor = Floor(database)
            # Retry the waiting rows first, and then send the new rows.
            after = 0
            while True:
                result = self._round(floor, client, RowState.WAITING, after, wait=True)
                if not result.last_id:  # No rows are left.
                    break
                if result.is_held_up:  # Some rows must keep waiting, so move past this batch.
                    after = result.last_id
            logged_at = time.monotonic()
            while self._round(floor, client, RowState.NEW, wait=True).last_id:
                if time.monotonic() >= logged_at + _CENSUS_SECS:
                    logged_at = time.monotonic()
                    _log.info("Sent %d rows so far.", self.sent_count - sent_before)
            self._count(database)
        return self.sent_count - sent_before

    def _serve(self, database: Database, client: Client) -> None:
        """Runs the main loop on one connection, until the relay stops or the database fails."""
        floor = Floor(database)
        last_row_at = -math.inf
        while not self._stopping.is_set():
            floor.move()
            if time.monotonic() >= self._census_at:
                self._count(database)
            try:
                if self._failure_count:
                    # After a failure, check that the cluster is reachable before taking a turn. A
                    # useless turn would block other relays, whose connections may still work.
                    client.ping()
                is_busy = False
                if time.monotonic() >= self._retry_at:
                    is_busy = self._retry(floor, client)
                if floor.has_rows(RowState.NEW):
                    result = self._round(floor, client, RowState.NEW)
                    if result.last_id:
                        is_busy = True
                    last_row_at = time.monotonic()
            except TaskqError as error:
                self._pause("cannot send to the cluster", str(error))
                continue
            if self._failure_count:
                _log.info("The relay of %s works again.", self.name)
                self._failure_count = 0
                self._failure_warning_at = 0.0
            if not is_busy:
                pause = max(_POLL_SECS_MIN, (time.monotonic() - last_row_at) * _POLL_SHARE)
                database.wait(_IDLE_SECS, min(pause, self._poll_secs))

    def _retry(self, floor: Floor, client: Client) -> bool:
        """Retries one batch of waiting rows. Returns whether the sweep should continue at once.

        A sweep works as follows:

        1. It tries the oldest rows. If they must still wait, it jumps to where the previous sweep
           stopped.
        2. Whenever it finds a cap full, it skips all the other rows that wait for that cap.
        3. It stops at the end of the table, or at a batch that waits for something other than a
           cap.
        """
        result = Round.empty()
        if floor.has_rows(RowState.WAITING):
            result = self._round(
                floor, client, RowState.WAITING, self._sweep_position, skip=self._full_caps
            )
        if not result.is_held_up:
            return True  # The batch has made progress, so try again from the same position.
        # Either the batch's rows must still wait, or the round was empty. Both count as held up,
        # because repeating the round at once would achieve nothing.
        self._full_caps |= result.caps
        # Each skipped cap becomes a parameter of the SQL query, so their number is limited.
        can_skip_caps = bool(result.caps) and len(self._full_caps) <= BATCH_COUNT
        is_first_batch = not self._sweep_position
        # `last_id` is 0 if the round attempted no rows, as at the end of the table.
        if result.last_id and (can_skip_caps or is_first_batch):
            # Steps 1 and 2: move past this batch, and past the rows of the previous sweep.
            self._sweep_position = max(result.last_id, self._swept_to)
            return True
        # Step 3: end this sweep, and schedule the next.
        self._swept_to = result.last_id
        self._sweep_position = 0
        self._full_caps = set()
        self._retry_at = time.monotonic() + _RETRY_SECS
        return False

    def _round(
        self,
        floor: Floor,
        client: Client,
        state: RowState,
        after: int = 0,
        wait: bool = False,
        skip: Collection[str] = (),
    ) -> Round:
        """Takes a turn, and calls `run_round`. Raises the error that interrupted the round, if any.

        If another relay has the turn, it returns an empty round, or blocks if `wait` is set.
        """
        result = Round.empty()
        database = floor.database
        floor.move()
        with database.turn(wait=wait) as has_turn:
            if has_turn:
                floor.check()
                channel = client.core.channel
                result = run_round(database.table, channel, state, after, self._max_age, skip)
        self.sent_count += result.fates[Fate.SENT]
        if result.fates[Fate.REFUSED]:
            # Count the rows soon, so that the metrics and the log show the refusal.
            self._census_at = min(self._census_at, time.monotonic() + _IDLE_SECS)
        if result.failure is not None:
            raise result.failure
        return result

    def _pause(self, problem: str, reason: str) -> None:
        """Backs off after a failure. Logs the failure, unless one was logged recently."""
        if time.monotonic() >= self._failure_warning_at:
            self._failure_warning_at = time.monotonic() + STUCK_SECS
            _log.warning("The relay of %s %s, and keeps trying: %s", self.name, problem, reason)
        shortest, longest = _PAUSE_SECS
        doublings = min(self._failure_count, _DOUBLING_COUNT_MAX)
        self._stopping.wait(min(shortest * 2**doublings, longest))
        self._failure_count += 1

    def _count(self, database: Database) -> None:
        """Counts the table's rows for the metrics, and warns if rows are stuck."""
        began = time.monotonic()
        with database.reading() as table:
            census = table.census()
            self.census = census
        now = time.monotonic()
        self._census_at = now + max(_CENSUS_SECS, (now - began) / _CENSUS_SHARE)
        outbox_counted(self.name, {state.name.lower(): counts for state, counts in census.items()})
        new = census[RowState.NEW]
        waiting = census[RowState.WAITING]
        refused = census[RowState.REFUSED]
        age = max(new.age, waiting.age)
        if (refused.rows or age > STUCK_SECS) and now >= self._stuck_warning_at:
            self._stuck_warning_at = now + STUCK_SECS
            _log.warning(
                "The outbox of %s has stuck rows: %d refused, %d waiting, %d new; the oldest is"
                " %d s old. See `taskq outbox list`.",
                self.name,
                refused.rows,
                waiting.rows,
                new.rows,
                max(age, refused.age),
            )
