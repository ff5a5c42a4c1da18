"""The outbox's table in SQLAlchemy, for Alembic: `outbox_table(Base.metadata)`."""

from __future__ import annotations

from typing import Any

import sqlalchemy as sa

from taskq.outbox.table import INDEXES, NAME

__all__ = ["outbox_table"]


def outbox_table(metadata: Any) -> Any:
    """Declares the outbox's table in a `MetaData`, for `create_all` and Alembic's autogenerate."""
    if NAME in metadata.tables:
        return metadata.tables[NAME]
    return sa.Table(
        NAME,
        metadata,
        sa.Column("id", sa.BigInteger().with_variant(sa.Integer(), "sqlite"), primary_key=True),
        sa.Column("state", sa.SmallInteger(), nullable=False),
        sa.Column("subject", sa.String(36), nullable=False),
        sa.Column("receiver", sa.String(36), nullable=False),
        sa.Column("added_ms", sa.BigInteger(), nullable=False),
        sa.Column("error", sa.Text(), nullable=False),
        sa.Column("body", sa.LargeBinary(), nullable=False),
        *(sa.Index(name, *columns) for name, columns in INDEXES.items()),
        schema=sa.schema.BLANK_SCHEMA,
        sqlite_autoincrement=True,
    )
