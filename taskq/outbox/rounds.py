"""One round of a relay: reads a batch, sends it, and writes down what became of it."""

from __future__ import annotations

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
from taskq.text.refusal_text import is_cap_refusal

_log = logging.getLogger("taskq.outbox")

# Of the rows that a round has marked as refused, so many get a line in the log.
_LOGGED_COUNT_MAX = 10


class Round(NamedTuple):
    """`last_id`: of the last row that was tried; 0 if there was none. `caps`: the reasons of rows
    that the cap of a queue or lane has refused."""

    last_id: int
    fates: Counter[Fate]
    failure: TaskqError | None
    caps: frozenset[str] = frozenset()

    @property
    def is_held_up(self) -> bool:
        """Whether it would be useless to send the same rows again at once."""
        return not self.last_id or bool(self.fates[Fate.WAITS] and not self.fates[Fate.PINNED])


def run_round(
    table: Table,
    channel: Channel,
    state: RowState,
    after: int = 0,
    max_age: float | None = math.inf,
    skip: Collection[str] = (),
) -> Round:
    """Sends the first rows of a state behind the id `after`, except those that wait for a reason
    in `skip`. `max_age` is as in `Delivery`. The caller commits."""
    rows = table.batch(state, after, skip=skip)
    if not rows:
        return Round(0, Counter(), None)
    # Read before the cluster is asked: another relay may send that row meanwhile.
    first_waiting, _ = table.first(RowState.WAITING) or (math.inf, 0.0)
    # The cluster has said of a waiting row that it does not have it, so its age does not matter.
    delivery = Delivery(channel, max_age if state is RowState.NEW else math.inf)
    try:
        loop_thread().run(delivery.send(rows), StallTimeout(4 * REQUEST_SECS))
    except TaskqError as error:  # the client's loop has stalled
        return Round(rows[0].id, Counter(), error)
    settled = [(row, delivery.outcomes[row.id]) for row in rows if row.id in delivery.outcomes]
    if max_age is None:
        # No signal is sent before it is pinned, so its time in the table until then is no risk.
        pinned = [row.id for row, outcome in settled if outcome.fate is Fate.PINNED]
        table.reset_age(pinned)
    last = settled[-1][0] if settled else rows[0]
    caps = frozenset(filter(is_cap_refusal, {one.text for _, one in settled}))
    return Round(last.id, _write(table, state, settled, first_waiting), delivery.failure, caps)


def flush_table(table: Table, client: Client) -> int:
    """Runs rounds until no row can be sent. Returns how many were; raises the client's errors."""
    count = 0
    for state in (RowState.WAITING, RowState.NEW):
        while (done := run_round(table, client.core.channel, state)).last_id:
            count += done.fates[Fate.SENT]
            if done.failure is not None:
                raise done.failure
            if state is RowState.WAITING and done.is_held_up:
                break
    return count


def _write(
    table: Table, state: RowState, settled: list[tuple[Row, RowOutcome]], first_waiting: float
) -> Counter[Fate]:
    table.delete([row.id for row, one in settled if one.fate is Fate.SENT])
    fates: Counter[Fate] = Counter()
    changes: dict[RowOutcome, list[int]] = {}
    for row, (fate, text) in settled:
        if fate is Fate.UNRECEIVED:
            fate = Fate.WAITS if first_waiting < row.id else Fate.REFUSED
        if fate is Fate.WAITS:
            first_waiting = min(first_waiting, row.id)
        fates[fate] += 1
        if fate is Fate.REFUSED and fates[fate] <= _LOGGED_COUNT_MAX:
            _log.error("Outbox row %d (%s) was refused: %s", row.id, describe(row.body), text)
        has_other_cap = is_cap_refusal(text) and not row.stays_for(text)
        is_as_before = fate is Fate.WAITS and state is RowState.WAITING and not has_other_cap
        if fate is not Fate.SENT and not is_as_before:
            changes.setdefault(RowOutcome(fate, text), []).append(row.id)
    for (fate, text), ids in changes.items():
        if fate is Fate.PINNED:
            table.pin(ids, text)
        else:
            table.mark(ids, RowState.WAITING if fate is Fate.WAITS else RowState.REFUSED, text)
    return fates
