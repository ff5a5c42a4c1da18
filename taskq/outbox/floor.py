"""The id at which a relay starts to read PostgreSQL.

While a dump or a long report holds a snapshot, PostgreSQL keeps the index entries of deleted rows.
A read from the lowest id would pass all of them. The last id that was sent is no place to start
either, because transactions commit in another order than they draw their ids.

A transaction that has drawn an id holds a lock on the sequence until it ends. So the relay reads,
in this order, the sequence's last id, the holders of that lock (the *writers*), and the first new
row. Below both ids, only one of those writers can still commit a row. Every later read checks in
its own snapshot whether a writer has ended, and if so, starts below that writer's ids.

The floor is never stored, and each relay has its own. It is used only while such a snapshot is
open, and only with the server on which it was found: after a failover, ids may be drawn again.
"""

from __future__ import annotations

import logging
import time

from taskq.outbox.database import Database
from taskq.outbox.table import BATCH_COUNT, NAME, SQLITE, RowState
from taskq.warning import warn_once

# Between two moves; longer if moving would take more than this share of the time.
_MOVE_SECS, _MOVE_SHARE = 0.5, 0.05
# The same for a read from the lowest id. It finds rows that were inserted with an explicit id.
_SWEEP_SECS, _SWEEP_SHARE = 60.0, 0.001
# So few entries fit into one page of the index, and a floor would save nothing.
_ID_MIN = 200

_STARTED = "CAST(extract(epoch FROM pg_postmaster_start_time()) * 1000000 AS bigint)"
# The server's start, the next transaction id, and the age of the oldest one that is still needed.
_HORIZON = f"""SELECT {_STARTED}, txid_snapshot_xmax(txid_current_snapshot()), GREATEST(
    (SELECT max(GREATEST(age(backend_xmin), age(backend_xid))) FROM pg_stat_activity
        WHERE pid <> pg_backend_pid()),
    (SELECT max(age(xmin)) FROM pg_replication_slots),
    (SELECT max(age(transaction)) FROM pg_prepared_xacts))"""

# Finds nothing if ids are not drawn in ascending order. A restart gives the sequence a new file.
# Without the right to read it, a reset would go unnoticed, so the floor then stays at 0.
_SEQUENCE = f"""SELECT seqrelid, pg_relation_filenode(seqrelid),
    CASE WHEN has_sequence_privilege(seqrelid, 'SELECT, USAGE')
        THEN coalesce(pg_sequence_last_value(seqrelid), 0) END
FROM pg_sequence WHERE seqrelid = CAST(pg_get_serial_sequence('{NAME}', 'id') AS regclass)
    AND seqcache = 1 AND seqincrement > 0"""

# The top-level transaction id of each writer, prepared ones included, or NULL if it has none yet.
# `pg_locks` shows only the lower 32 bits, so the rest is taken from a recent id.
_WRITERS = f"""SELECT min(recent - {2**31}
    + ((CAST(CAST(transactionid AS text) AS bigint) - recent + {2**31}) & {2**32 - 1}))
    FILTER (WHERE locktype = 'transactionid' AND mode = 'ExclusiveLock')
FROM pg_locks, txid_snapshot_xmax(txid_current_snapshot()) AS recent
WHERE pid IS DISTINCT FROM pg_backend_pid() GROUP BY virtualtransaction, pid
HAVING bool_or(relation = :sequence AND mode = 'RowExclusiveLock'
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database()))"""


class Floor:
    """Keeps `Table.floors` of a relay's connection up to date. Does nothing for SQLite."""

    def __init__(self, database: Database) -> None:
        self.database, self._table = database, database.table
        self._move_at = self._sweep_at = 0.0
        # What `_HORIZON` returned at the last move.
        self._started = self._next_transaction = 0
        self._sequence_file: int | None = None
        self._reset()

    def _reset(self) -> None:
        # An id that had been drawn before the writers were listed.
        self._drawn = 0
        # For the transaction id of each writer, an id that is lower than all that it has drawn.
        self._writers: dict[int, int] = {}
        # The count and the sum of the ids of the waiting and refused rows up to `_new`.
        self._stuck = (0, 0)
        self._set(0, 0)

    def _set(self, new: int, bottom: int) -> None:
        """Up to the id `new`, only writers have new rows. Up to `bottom`, there are no rows."""
        self._new, self._bottom = new, bottom
        ended = "".join(
            f", CASE WHEN txid_visible_in_snapshot({writer}, txid_current_snapshot())"
            f" THEN {below} END"
            for writer, below in self._writers.items()
        )
        floors = dict.fromkeys(RowState, str(bottom)) | {RowState.NEW: f"LEAST({new}{ended})"}
        self._table.floors = {
            state: f"CASE WHEN {_STARTED} = {self._started} THEN {floor} END"
            for state, floor in floors.items()
        }

    def has_rows(self, state: RowState) -> bool:
        """Whether there is a row of a state. Call it between turns."""
        with self.database.reading() as table:
            return table.first(state) is not None

    def move(self) -> None:
        """Moves the floor past the rows that were sent, if that is due. Call it between turns."""
        began = time.monotonic()
        if self._table.dialect == SQLITE or began < self._move_at:
            return
        if is_sweep := began >= self._sweep_at:
            self._set(0, 0)
        with self.database.reading():
            drawn, writers = self._read_writers() if self._is_needed() else (0, {})
        if drawn != self._drawn or self._bottom < drawn or self._writers:
            with self.database.reading():  # a snapshot that is younger than the list of writers
                self._raise_to(drawn, writers)
        now = time.monotonic()
        if is_sweep:
            self._sweep_at = now + max(_SWEEP_SECS, (now - began) / _SWEEP_SHARE)
        else:
            self._move_at = now + max(_MOVE_SECS, (now - began) / _MOVE_SHARE)

    def _is_needed(self) -> bool:
        """Whether a snapshot is older than the last move. If not, the floor goes back to 0."""
        ((started, upcoming, age),) = self._table.run(_HORIZON)
        is_old = age is not None and upcoming - age <= self._next_transaction
        is_needed = bool(is_old and started == self._started)
        self._started, self._next_transaction = started, upcoming
        if not is_needed:
            self._reset()
        return is_needed

    def _read_writers(self) -> tuple[int, dict[int, int]]:
        """The next values of `_drawn` and `_writers`."""
        ((sequence, file, drawn),) = self._table.run(_SEQUENCE) or [(None, None, 0)]
        if drawn is None:
            warn_once(
                logging.getLogger("taskq.outbox"),
                "The relay slows down while a dump or another long transaction is open. To prevent"
                f" that, grant its role USAGE on the sequence {NAME}_id_seq.",
            )
            drawn = 0
        if file != self._sequence_file or drawn < self._drawn:
            self._sequence_file = file
            self._reset()
        if self._writers or (drawn != self._drawn and max(drawn, self._drawn) >= _ID_MIN):
            found = [writer for (writer,) in self._table.run(_WRITERS, sequence=sequence)]
            if None not in found:
                return drawn, {one: self._writers.get(one, self._drawn) for one in found}
        return self._drawn, self._writers

    def _raise_to(self, drawn: int, writers: dict[int, int]) -> None:
        self._lower_for_retries()
        below = {one: first[0] - 1 for one in RowState if (first := self._table.first(one))}
        new = min(drawn, below.get(RowState.NEW, drawn))
        self._drawn, self._writers = drawn, writers
        self._set(new, min([new, *below.values(), *writers.values()]))
        self._stuck = self._read_stuck()

    def check(self) -> None:
        """Keeps later rows from overtaking those that an operator has just retried. Call it in a
        turn. If there are too many stuck rows to count each time, it leaves them to `move`."""
        if self._stuck[0] <= BATCH_COUNT:
            self._lower_for_retries()

    def _lower_for_retries(self) -> None:
        """A stuck row that is gone may be new again, with the id that it had."""
        if self._stuck[0] and self._read_stuck() != self._stuck:
            self._stuck = (0, 0)
            self._set(self._bottom, self._bottom)

    def _read_stuck(self) -> tuple[int, int]:
        waiting = self._table.tally(RowState.WAITING, self._new)
        refused = self._table.tally(RowState.REFUSED, self._new)
        return waiting[0] + refused[0], waiting[1] + refused[1]
