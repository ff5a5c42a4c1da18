"""The outbox in SQLAlchemy: its table for Alembic, and the transactions of sessions.

outbox_table(Base.metadata)
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import partial
from typing import Any

import sqlalchemy as sa
from sqlalchemy import event
from sqlalchemy.orm import Session

from taskq.client import Client
from taskq.outbox.after_commit import Added
from taskq.outbox.connections import Joined
from taskq.outbox.table import INDEXES, NAME, Table

__all__ = ["outbox_table"]

# Keys of `Session.info`.
_ADDED, _SEND = "taskq.outbox.added", "taskq.outbox.send"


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


def unscoped(given: Any) -> Any:
    """The current session of a scoped session, or a session or connection itself. Raises TypeError
    for anything else, such as an engine."""
    given = given() if hasattr(given, "registry") else given
    if not hasattr(given, "in_transaction"):
        raise TypeError(
            f"connection: must be a session or a connection, not {type(given).__name__}"
        )
    return given


def join(given: Any) -> Joined:
    """The transaction of a session or a connection."""
    given = unscoped(given)
    if not isinstance(given, Session):
        return Joined(_table(given))
    table = _table(given.connection())
    # A session on a connection may be part of an outer transaction, which its commit does not end.
    is_own = isinstance(given.get_bind(), sa.Engine)
    return Joined(table, partial(_note, given) if is_own else None)


def _table(connection: Any) -> Table:
    def execute(sql: str, parameters: Mapping[str, Any]) -> list[tuple[Any, ...]]:
        result = connection.execute(sa.text(sql), parameters)
        return [tuple(row) for row in result] if result.returns_rows else []

    return Table(connection.dialect.name, execute)


def _note(session: Any, client: Client, row_id: int) -> None:
    if _ADDED not in session.info:
        session.info[_ADDED] = Added()
        event.listen(session, "before_commit", _before_commit)
        event.listen(session, "after_commit", _after_commit)
        event.listen(session, "after_transaction_end", _after_end)
    session.info[_ADDED].note(client, row_id)


def _before_commit(session: Any) -> None:
    """A session cannot read after its commit. An error here must fail the commit: PostgreSQL has
    aborted the transaction then."""
    if session.info[_ADDED] and not session.in_nested_transaction():
        session.info[_SEND] = session.info[_ADDED].read(_table(session.connection()))


def _after_commit(session: Any) -> None:
    if not session.in_nested_transaction() and _SEND in session.info:
        session.info.pop(_SEND)()


def _after_end(session: Any, transaction: Any) -> None:
    if transaction.parent is None:
        session.info[_ADDED].take()
        session.info.pop(_SEND, None)
