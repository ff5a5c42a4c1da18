"""Ids of tasks on the command line: whole, or shortened to their beginning."""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import Any
from uuid import UUID

import click

from taskq.client import Client

# What a shortened id has at least.
DIGITS_MIN = 4

Given = UUID | str


class TaskIdType(click.ParamType):  # type: ignore[type-arg]  # generic from click 8.3 on
    """A whole id as a `UUID`, or the beginning of one as text: `whole` asks the cluster for it."""

    name = "id"

    def convert(
        self, value: Any, param: click.Parameter | None, ctx: click.Context | None
    ) -> Given:
        """The id. Fails for what no id begins with."""
        if isinstance(value, UUID):
            return value
        text = str(value).strip()
        if re.fullmatch(f"[0-9A-Fa-f]{{{DIGITS_MIN},31}}", text.replace("-", "")):
            return text
        try:
            return UUID(text)
        except ValueError:
            what = f"a prefix of one ({DIGITS_MIN} digits or more)"
            self.fail(f"{text!r} is not a valid UUID or {what}", param, ctx)


TASK_ID = TaskIdType()


def whole(client: Client, given: Given) -> UUID:
    """The id. Raises NotFound or ValueError if there is no such task, or more than one."""
    return given if isinstance(given, UUID) else client.find(given)


def all_whole(client: Client, given: Iterable[Given]) -> tuple[UUID, ...]:
    """As `whole` for each: nothing is done to any task if one of the ids is not clear."""
    return tuple(whole(client, one) for one in given)
