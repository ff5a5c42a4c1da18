"""Submits and signals that are part of a database's transaction. See docs/outbox.md.

    with transaction.atomic():
        order.save()
        outbox.add(connection, ship.spec(order.id))

    adding --> the table --> relay --> delivery --> the cluster
                  +--> after_commit -----^

A row may be sent any number of times, by several senders at once. It has its id from the start, and
every sender keeps the order of the rows. Only a relay changes or deletes a row.
"""

from taskq.outbox.adding import add, add_async, create_table, flush
from taskq.outbox.relay import Relay

__all__ = ["Relay", "add", "add_async", "create_table", "flush"]
