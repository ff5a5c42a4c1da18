"""Declares taskq's outbox table for projects that manage their schema with SQLAlchemy.

The application adds tasks to the outbox table inside its own transactions, and a relay sends the
committed rows to the cluster.
"""

import sqlalchemy as sa

from taskq.outbox.table import INDEXES, NAME

__all__ = ["outbox_table"]


def outbox_table(metadata: sa.MetaData) -> sa.Table:
    """Declares the outbox table, so that `create_all` and Alembic's autogenerate include it.

        outbox_table(Base.metadata)

    - `metadata`: the SQLAlchemy `MetaData` to add the table to.

    Returns the `Table`. If `metadata` already has the table, that table is returned.
    """
    if NAME in metadata.tables:
        return metadata.tables[NAME]
    return sa.Table(
        NAME,
        metadata,
        # SQLite generates ids only for a column of the type INTEGER.
        sa.Column("id", sa.BigInteger().with_variant(sa.Integer(), "sqlite"), primary_key=True),
        sa.Column("state", sa.SmallInteger(), nullable=False),
        sa.Column("subject", sa.String(36), nullable=False),
        sa.Column("receiver", sa.String(36), nullable=False),
        sa.Column("added_ms", sa.BigInteger(), nullable=False),
        sa.Column("error", sa.Text(), nullable=False),
        sa.Column("body", sa.LargeBinary(), nullable=False),
        *(sa.Index(name, *columns) for name, columns in INDEXES.items()),
        schema=sa.schema.BLANK_SCHEMA,  # Ignore the default schema of `metadata`.
        sqlite_autoincrement=True,  # Never reuse the ids of deleted rows.
    )
