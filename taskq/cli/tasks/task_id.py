"""Parses task ids on the command line, where a unique prefix may be used instead of a full id."""

import re
from collections.abc import Iterable
from uuid import UUID

import click

from taskq.client import Client

# The minimum number of hexadecimal digits in a prefix.
DIGITS_MIN = 4

# A full task id, or a prefix that has not been resolved yet.
IdOrPrefix = UUID | str


class TaskIdType(click.ParamType):  # type: ignore[type-arg]  # generic from click 8.3 on
    """A click parameter type for a task id or a prefix. Use `resolve_id` to get the full id."""

    name = "id"

    def convert(
        self, value: object, param: click.Parameter | None, ctx: click.Context | None
    ) -> IdOrPrefix:
        """Returns a full id as a UUID, and a prefix as a string. Rejects any other value."""
        if isinstance(value, UUID):
            return value
        text = str(value).strip()
        # A full id has 32 digits, so a prefix has at most 31.
        if re.fullmatch(f"[0-9A-Fa-f]{{{DIGITS_MIN},31}}", text.replace("-", "")):
            return text
        try:
            return UUID(text)
        except ValueError:
            alternative = f"a prefix of one ({DIGITS_MIN} digits or more)"
            self.fail(f"{text!r} is not a valid UUID or {alternative}", param, ctx)


TASK_ID = TaskIdType()


def resolve_id(client: Client, id_or_prefix: IdOrPrefix) -> UUID:
    """Returns the full task id, and queries the cluster if only a prefix is given.

    Raises NotFound if no task has the prefix, and ValueError if several tasks have it.
    """
    if isinstance(id_or_prefix, UUID):
        return id_or_prefix
    return client.find(id_or_prefix)


def resolve_ids(client: Client, ids_or_prefixes: Iterable[IdOrPrefix]) -> tuple[UUID, ...]:
    """Resolves all ids at once, so that an invalid prefix is found before any task is changed."""
    return tuple(resolve_id(client, id_or_prefix) for id_or_prefix in ids_or_prefixes)
