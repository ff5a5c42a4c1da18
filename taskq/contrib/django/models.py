"""Defines the Django model of taskq's outbox table.

The application adds tasks and workflow signals to the outbox inside its own transactions. A relay
sends the committed rows to the cluster. taskq accesses the table with plain SQL. The model exists
so that migrations create the table and tests flush it.
"""

from django.db import models

from taskq.outbox.table import INDEXES, NAME


class OutboxRow(models.Model):
    """A task or signal that has not been sent yet. Create rows with `taskq.outbox.add`."""

    id = models.BigAutoField(primary_key=True)
    # A value of `taskq.outbox.table.RowState`.
    state = models.SmallIntegerField()
    # Identifies the task that the row is about. Rows with the same subject are sent in order.
    subject = models.CharField(max_length=36)
    # A signal may address its workflow by the workflow's unique key instead of its id. This field
    # then holds the id of the task that was found under that key.
    receiver = models.CharField(max_length=36)
    # When the row was added, in milliseconds since the epoch.
    added_ms = models.BigIntegerField()
    # Why the row could not be sent, or "".
    error = models.TextField()
    # The encoded task or signal.
    body = models.BinaryField()

    class Meta:
        db_table = NAME
        default_permissions = ()
        indexes = tuple(
            models.Index(fields=columns, name=name) for name, columns in INDEXES.items()
        )
