"""Adds the arguments and the terms to the tasks of a listing, which has neither."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from itertools import batched
from uuid import UUID

from taskq.client import Client
from taskq.client.asynchronous import PAYLOAD_SIZE_MAX
from taskq.client.core import Core, finish, on_loop, thread_core
from taskq.client.views import TaskStatus
from taskq.errors import ErrorCode, InvalidRequest
from taskq.messages.search import ARGUMENTS_COUNT_MAX, ListArguments, TaskArguments

# The number of requests that are in progress at once.
_CONCURRENT_COUNT = 16


def with_arguments(client: Client, tasks: Sequence[TaskStatus], *, args: bool) -> list[TaskStatus]:
    """Returns the tasks with their terms, and with their payloads if `args` is true.

    A task that has been deleted since the listing stays as it is.
    """
    ids = [task.id for task in tasks]
    found: Sequence[TaskArguments | TaskStatus | None]
    try:
        found = arguments_of(client, ids, PAYLOAD_SIZE_MAX if args else 0)
    except InvalidRequest as error:
        if error.code != ErrorCode.UNKNOWN_MESSAGE:
            raise
        found = client.statuses(ids, args=args)  # The cluster is below feature level 7.
    return [
        task
        if more is None
        else replace(
            task, payload=more.payload, payload_hidden=more.payload_hidden, terms=more.terms
        )
        for task, more in zip(tasks, found, strict=True)
    ]


def arguments_of(client: Client, ids: list[UUID], size_max: int) -> list[TaskArguments | None]:
    """Returns the arguments of each task, or None if it does not exist."""
    raw_ids = [task_id.bytes for task_id in ids]
    batches = batched(raw_ids, ARGUMENTS_COUNT_MAX, strict=False)
    queries = [ListArguments(list(batch), size_max) for batch in batches]
    core = thread_core(client)
    found: list[TaskArguments] = []
    for group in batched(queries, _CONCURRENT_COUNT, strict=False):
        found += finish(on_loop(core, partial(_ask_all, group), core.channel.timeout))
    by_id = {arguments.task_id: arguments for arguments in found}
    return list(map(by_id.get, raw_ids))


async def _ask_all(queries: Sequence[ListArguments], core: Core) -> list[TaskArguments]:
    replies = await asyncio.gather(*map(core.send, queries))
    return [arguments for reply in replies for arguments in reply.tasks]
