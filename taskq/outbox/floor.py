"""Tracks the *floor*, the row id above which a relay searches PostgreSQL's outbox table.

A relay sends the table's rows to the cluster, and deletes them. While a dump or a long report holds
a snapshot, PostgreSQL keeps the index entries of deleted rows. A search from the lowest id would
have to scan all these entries. The relay cannot simply start at the last id that it sent, because a
row with a lower id may be committed later.

A transaction that has drawn an id from the sequence holds a lock on the sequence until it ends.
Such transactions are called *writers* here. To find a safe floor, the relay reads three things in
this order:

1. The last id that was drawn from the sequence.
2. The list of writers.
3. The id of the first *new* row, which is a row that no relay has handled yet.

The floor lies at the lower of the ids from steps 1 and 3. Only the listed writers can still commit
a row below the floor. So every later query checks whether a listed writer has ended. If so, the
query starts low enough to include that writer's rows.

Each relay keeps its own floor in memory, and uses it only while an old snapshot is open. A floor is
valid only on the server where it was found, because ids may be drawn again after a failover.
"""

import logging
import time

from taskq.outbox.database import Database
from taskq.outbox.table import BATCH_COUNT, NAME, SQLITE, RowState, RowTally
from taskq.warning import warn_once

# The interval between two moves of the floor. It is extended if moving would otherwise take more
# than `_MOVE_SHARE` of the relay's time.
_MOVE_SECS = 0.5
_MOVE_SHARE = 0.05
# The corresponding limits for a sweep, which is a move that starts again from id 0. A sweep finds
# rows that bypassed the sequence, because they were inserted with an explicit id below the floor.
_SWEEP_SECS = 60.0
_SWEEP_SHARE = 0.001
# Below this id a floor saves nothing, because all entries fit into one page of the index.
_ID_MIN = 200
_NO_ROWS = RowTally(rows=0, id_sum=0)

# The server's start time in microseconds. It changes after a restart or a failover.
_STARTED = "CAST(extract(epoch FROM pg_postmaster_start_time()) * 1000000 AS bigint)"
# Selects the server's start time, the next transaction id, and the age of the oldest transaction
# whose view of the data PostgreSQL must preserve. The age is a number of transactions.
_HORIZON = f"""SELECT {_STARTED}, txid_snapshot_xmax(txid_current_snapshot()), GREATEST(
    (SELECT max(GREATEST(age(backend_xmin), age(backend_xid))) FROM pg_stat_activity
        WHERE pid <> pg_backend_pid()),
    (SELECT max(age(xmin)) FROM pg_replication_slots),
    (SELECT max(age(transaction)) FROM pg_prepared_xacts))"""

# Selects the sequence's OID, its file number and its last id. Restarting the sequence changes the
# file number. The floor stays at 0 in two cases:
# - Ids are not drawn in ascending order. The query then finds no row.
# - The relay lacks the privilege to read the last id. The id is then NULL.
_SEQUENCE = f"""SELECT seqrelid, pg_relation_filenode(seqrelid),
    CASE WHEN has_sequence_privilege(seqrelid, 'SELECT, USAGE')
        THEN coalesce(pg_sequence_last_value(seqrelid), 0) END
FROM pg_sequence WHERE seqrelid = CAST(pg_get_serial_sequence('{NAME}', 'id') AS regclass)
    AND seqcache = 1 AND seqincrement > 0"""

# Selects the top-level transaction id of each writer, including prepared transactions. The id is
# NULL if the writer has none yet. `pg_locks` shows only the lower 32 bits of an id, so the
# arithmetic finds the 64-bit id with these bits that is closest to a recent id.
_WRITERS = f"""SELECT min(recent - {2**31}
    + ((CAST(CAST(transactionid AS text) AS bigint) - recent + {2**31}) & {2**32 - 1}))
    FILTER (WHERE locktype = 'transactionid' AND mode = 'ExclusiveLock')
FROM pg_locks, txid_snapshot_xmax(txid_current_snapshot()) AS recent
WHERE pid IS DISTINCT FROM pg_backend_pid() GROUP BY virtualtransaction, pid
HAVING bool_or(relation = :sequence AND mode = 'RowExclusiveLock'
    AND database = (SELECT oid FROM pg_database WHERE datname = current_database()))"""


class Floor:
    """Keeps `Table.floors` up to date for one relay's connection. Does nothing for SQLite.

    A row is *stuck* if it is waiting for a retry, or if the cluster has refused it. A *turn* is the
    transaction in which the relay sends a batch of rows; see `Database.turn`.
    """

    def __init__(self, database: Database) -> None:
        self.database = database
        self._table = database.table
        # The monotonic times at which the next move and the next sweep are due.
        self._move_at = 0.0
        self._sweep_at = 0.0
        # The server's start time and its next transaction id, as of the last move.
        self._started = 0
        self._next_transaction = 0
        self._sequence_file: int | None = None
        self._reset()

    def _reset(self) -> None:
        # The last row id that had been drawn before the writers were listed.
        self._drawn = 0
        # Maps each writer's transaction id to a row id that is below all of the writer's rows.
        self._writers: dict[int, int] = {}
        # The count and id sum of the stuck rows below the floor, for noticing changes to them.
        self._stuck = _NO_ROWS
        self._set(new_rows_floor=0, bottom=0)

    def _set(self, new_rows_floor: int, bottom: int) -> None:
        """Sets the floors, and builds the SQL expressions through which queries use them.

        - `new_rows_floor`: all new rows have a higher id, except rows of the listed writers.
        - `bottom`: all rows, in any state, have a higher id.
        """
        self._new_rows_floor = new_rows_floor
        self._bottom = bottom
        candidates = [str(new_rows_floor)]
        for writer, writer_floor in self._writers.items():
            has_ended = f"txid_visible_in_snapshot({writer}, txid_current_snapshot())"
            candidates.append(f"CASE WHEN {has_ended} THEN {writer_floor} END")
        floors = dict.fromkeys(RowState, str(bottom))
        floors[RowState.NEW] = f"LEAST({', '.join(candidates)})"
        # On another server the expressions are NULL, which queries treat as having no floor.
        self._table.floors = {
            state: f"CASE WHEN {_STARTED} = {self._started} THEN {floor} END"
            for state, floor in floors.items()
        }

    def has_rows(self, state: RowState) -> bool:
        """Returns whether any row is in this state. Call it between turns."""
        with self.database.reading() as table:
            return table.first(state) is not None

    def move(self) -> None:
        """Moves the floor past the sent rows, if a move is due. Call it between turns."""
        began = time.monotonic()
        if self._table.dialect == SQLITE or began < self._move_at:
            return
        is_sweep = began >= self._sweep_at
        if is_sweep:
            self._set(new_rows_floor=0, bottom=0)
        drawn = 0
        writers: dict[int, int] = {}
        with self.database.reading():
            if self._is_needed():
                drawn, writers = self._read_writers()
        has_new_ids = drawn != self._drawn
        can_rise = self._bottom < drawn
        if has_new_ids or can_rise or self._writers:
            # Use a second transaction, because its snapshot must be newer than the list of writers.
            with self.database.reading():
                self._raise_to(drawn, writers)
        now = time.monotonic()
        if is_sweep:
            self._sweep_at = now + max(_SWEEP_SECS, (now - began) / _SWEEP_SHARE)
        else:
            self._move_at = now + max(_MOVE_SECS, (now - began) / _MOVE_SHARE)

    def _is_needed(self) -> bool:
        """Returns whether an open snapshot predates the last move. If not, resets the floor."""
        ((started, next_transaction, age),) = self._table.run(_HORIZON)
        # `next_transaction - age` is the oldest transaction whose view PostgreSQL still preserves.
        # `self._next_transaction` still has its value from the last move.
        has_old_snapshot = age is not None and next_transaction - age <= self._next_transaction
        is_needed = bool(has_old_snapshot and started == self._started)
        self._started = started
        self._next_transaction = next_transaction
        if not is_needed:
            self._reset()
        return is_needed

    def _read_writers(self) -> tuple[int, dict[int, int]]:
        """Queries the sequence and its writers. Returns new values for `_drawn` and `_writers`."""
        sequences = self._table.run(_SEQUENCE)
        sequence, file, drawn = sequences[0] if sequences else (None, None, 0)
        if drawn is None:
            warn_once(
                logging.getLogger("taskq.outbox"),
                "The relay slows down while a dump or another long transaction is open. To prevent"
                f" that, grant its role USAGE on the sequence {NAME}_id_seq.",
            )
            drawn = 0
        was_restarted = file != self._sequence_file or drawn < self._drawn
        if was_restarted:
            self._sequence_file = file
            self._reset()
        # Whether new ids were drawn, and the ids are high enough for a floor to be useful.
        has_advanced = drawn != self._drawn and max(drawn, self._drawn) >= _ID_MIN
        if self._writers or has_advanced:
            writers = [writer for (writer,) in self._table.run(_WRITERS, sequence=sequence)]
            # A writer without a transaction id cannot be tracked, so the old values must remain.
            if None not in writers:
                # A writer that was not listed last time has drawn only ids above `_drawn`.
                return drawn, {writer: self._writers.get(writer, self._drawn) for writer in writers}
        return self._drawn, self._writers

    def _raise_to(self, drawn: int, writers: dict[int, int]) -> None:
        """Moves the floors up to just below the first remaining rows, but not above `drawn`."""
        self._lower_for_retries()
        below_first_row = {}
        for state in RowState:
            first = self._table.first(state)
            if first is not None:
                below_first_row[state] = first.id - 1
        new_rows_floor = min(drawn, below_first_row.get(RowState.NEW, drawn))
        bottom = min([new_rows_floor, *below_first_row.values(), *writers.values()])
        self._drawn = drawn
        self._writers = writers
        self._set(new_rows_floor, bottom)
        self._stuck = self._read_stuck()

    def check(self) -> None:
        """Lowers the floor if an operator has retried stuck rows. Call it during a turn.

        This keeps later rows from overtaking the retried rows. If there are too many stuck rows to
        count in every turn, only `move` notices a retry.
        """
        if self._stuck.rows <= BATCH_COUNT:
            self._lower_for_retries()

    def _lower_for_retries(self) -> None:
        """Lowers the floor if the stuck rows have changed.

        A retried row becomes new again but keeps its id, which may be below the floor for new rows.
        """
        if self._stuck.rows and self._read_stuck() != self._stuck:
            self._stuck = _NO_ROWS
            self._set(new_rows_floor=self._bottom, bottom=self._bottom)

    def _read_stuck(self) -> RowTally:
        waiting = self._table.tally(RowState.WAITING, self._new_rows_floor)
        refused = self._table.tally(RowState.REFUSED, self._new_rows_floor)
        return RowTally(waiting.rows + refused.rows, waiting.id_sum + refused.id_sum)
