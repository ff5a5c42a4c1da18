"""Cancels tasks by their ids, for `taskq cancel ID...`.

Each task needs a request of its own. Requests that are sent together share a log entry, and so a
write to the disk.
"""

import asyncio
from collections.abc import Iterator, Sequence
from functools import partial
from itertools import batched
from uuid import UUID

from taskq.client import AsyncClient, Client
from taskq.client.core import finish, on_loop, thread_core
from taskq.client.views import CancelStatus
from taskq.errors import TaskqError

# The number of requests that are in progress at once.
BATCH_COUNT = 100

type Reply = CancelStatus | TaskqError


def cancel_all(
    client: Client, task_ids: Sequence[UUID], *, force: bool
) -> Iterator[dict[UUID, Reply]]:
    """Cancels the tasks in order, and yields the status or the error of each, batch by batch."""
    core = thread_core(client)
    for batch in batched(task_ids, BATCH_COUNT, strict=False):
        send = partial(_cancel_together, task_ids=batch, force=force)
        replies = finish(on_loop(core, send, core.channel.timeout))
        yield dict(zip(batch, replies, strict=True))


async def _cancel_together(
    core: AsyncClient, task_ids: Sequence[UUID], *, force: bool
) -> list[Reply]:
    async def cancel(task_id: UUID) -> Reply:
        try:
            return await core.cancel(task_id, force=force)
        except TaskqError as error:
            return error

    return await asyncio.gather(*map(cancel, task_ids))
