"""Runs one *round* of the outbox: reads a batch of rows, sends them, and stores the outcomes.

Rows that were sent are deleted. Other rows are marked as waiting or refused, with the reason.

A signal that is addressed to a unique key takes two rounds. The first round *pins* the signal, by
storing the id of the key's current holder in the row. The second round sends the signal.

A *cap* is here any limit that concerns one queue only: on a lane, on the queue's waiting tasks, or
on the dead letters of a function. A full cap is identified by the message with which the cluster
refuses a task.
"""

import logging
import math
from collections import Counter
from collections.abc import Collection
from typing import NamedTuple

from taskq.client import Client
from taskq.client.network.channel import Channel
from taskq.client.runtime.loop_thread import loop_thread
from taskq.client.runtime.watch import StallTimeout
from taskq.errors import TaskqError
from taskq.outbox.delivery import REQUEST_SECS, Delivery, Fate, RowOutcome
from taskq.outbox.entries import describe
from taskq.outbox.table import Row, RowState, Table
from taskq.text.refusal_text import concerns_one_queue

_log = logging.getLogger("taskq.outbox")

# A round logs at most this many refused rows.
_LOGGED_COUNT_MAX = 10


class Round(NamedTuple):
    """The result of one round."""

    # The id of the last row that was attempted, or 0 if there were no rows.
    last_id: int
    # The number of rows with each outcome.
    fates: Counter[Fate]
    # The error that interrupted the round, if any.
    failure: TaskqError | None
    # The refusal messages of the caps that were full.
    caps: frozenset[str] = frozenset()

    @staticmethod
    def empty() -> Round:
        """Returns the result of a round that attempted no rows."""
        return Round(last_id=0, fates=Counter(), failure=None)

    @property
    def is_held_up(self) -> bool:
        """Whether it would be useless to repeat this round immediately."""
        if not self.last_id:
            return True
        # Waiting rows would only be rejected again, whereas pinned signals are now ready to send.
        return self.fates[Fate.WAITS] > 0 and self.fates[Fate.PINNED] == 0


def run_round(
    table: Table,
    channel: Channel,
    state: RowState,
    after: int = 0,
    max_age: float | None = math.inf,
    skip: Collection[str] = (),
) -> Round:
    """Sends one batch of the rows in `state`, and updates the table. The caller must commit.

    - `after`: only rows with a higher id are sent.
    - `max_age`: the age limit for new rows, or None for an automatic limit; see `Delivery`.
    - `skip`: rows that wait with one of these error messages are left out.
    """
    rows = table.batch(state, after, skip=skip)
    if not rows:
        return Round.empty()
    # `_store_outcomes` needs to know whether an earlier row was waiting during the send. Look that
    # up now, because another relay may send and delete such a row in the meantime.
    first_waiting = table.first(RowState.WAITING)
    first_waiting_id = math.inf if first_waiting is None else first_waiting.id
    # The age limit guards against resending a task that has already run. A waiting row needs no
    # limit, because the cluster has never accepted its task.
    delivery = Delivery(channel, max_age if state is RowState.NEW else math.inf)
    try:
        loop_thread().run(delivery.send(rows), StallTimeout(4 * REQUEST_SECS))
    except TaskqError as error:  # the client's loop has stalled
        return Round(rows[0].id, Counter(), error)
    settled = [(row, delivery.outcomes[row.id]) for row in rows if row.id in delivery.outcomes]
    if max_age is None:
        # Pinning comes before sending, so these signals have never been sent. Reset their age, so
        # that the automatic limit does not refuse them in the next round.
        pinned = [row.id for row, outcome in settled if outcome.fate is Fate.PINNED]
        table.reset_age(pinned)
    last_row = rows[0]
    if settled:
        last_row, _ = settled[-1]
    reasons = {outcome.text for _, outcome in settled}
    caps = frozenset(filter(concerns_one_queue, reasons))
    fates = _store_outcomes(table, state, settled, first_waiting_id)
    return Round(last_row.id, fates, delivery.failure, caps)


def flush_table(table: Table, client: Client) -> int:
    """Runs rounds until no more rows can be sent, and returns the number of rows sent.

    Raises the client's errors.
    """
    count = 0
    for state in (RowState.WAITING, RowState.NEW):
        while True:
            result = run_round(table, client.core.channel, state)
            if not result.last_id:
                break
            count += result.fates[Fate.SENT]
            if result.failure is not None:
                raise result.failure
            if state is RowState.WAITING and result.is_held_up:
                break
    return count


def _store_outcomes(
    table: Table, state: RowState, settled: list[tuple[Row, RowOutcome]], first_waiting_id: float
) -> Counter[Fate]:
    """Deletes or updates each row according to its outcome, and returns the count of each fate.

    `state` is the state in which the rows were read.
    """
    table.delete([row.id for row, outcome in settled if outcome.fate is Fate.SENT])
    fates: Counter[Fate] = Counter()
    changes: dict[RowOutcome, list[int]] = {}
    for row, (fate, text) in settled:
        if fate is Fate.UNRECEIVED:
            # The signal's receiver does not exist, but an earlier waiting row may yet create it.
            fate = Fate.WAITS if first_waiting_id < row.id else Fate.REFUSED
        if fate is Fate.WAITS:
            first_waiting_id = min(first_waiting_id, row.id)
        fates[fate] += 1
        if fate is Fate.REFUSED and fates[fate] <= _LOGGED_COUNT_MAX:
            _log.error("Outbox row %d (%s) was refused: %s", row.id, describe(row.body), text)
        has_other_cap = concerns_one_queue(text) and not row.stays_for(text)
        if fate is Fate.WAITS and state is RowState.WAITING:
            # A row that keeps waiting is updated only if it now waits for a different cap.
            needs_update = has_other_cap
        else:
            needs_update = fate is not Fate.SENT
        if needs_update:
            changes.setdefault(RowOutcome(fate, text), []).append(row.id)
    for (fate, text), ids in changes.items():
        if fate is Fate.PINNED:
            table.pin(ids, text)
        else:
            table.mark(ids, RowState.WAITING if fate is Fate.WAITS else RowState.REFUSED, text)
    return fates
