"""The outbox's table, for migrations and for tests that flush the database."""

from __future__ import annotations

from django.db import models

from taskq.outbox.table import INDEXES, NAME


class OutboxRow(models.Model):
    """A submit or signal that is still to be sent. Use `outbox.add` to make one."""

    id = models.BigAutoField(primary_key=True)
    state = models.SmallIntegerField()
    subject = models.CharField(max_length=36)
    receiver = models.CharField(max_length=36)
    added_ms = models.BigIntegerField()
    error = models.TextField()
    body = models.BinaryField()

    class Meta:
        db_table = NAME
        default_permissions = ()
        indexes = tuple(models.Index(fields=one, name=name) for name, one in INDEXES.items())
