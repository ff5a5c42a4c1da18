"""Cancels tasks by their ids, for `taskq cancel ID...`.

Each task needs a request of its own. Requests that are sent together share a log entry, and so a
write to the disk.
"""

from collections.abc import Iterator, Sequence
from itertools import batched
from uuid import UUID

from taskq.cli.tasks.together import ask_together
from taskq.client import AsyncClient, Client
from taskq.client.views import CancelStatus
from taskq.errors import TaskqError

# The number of requests that are in progress at once.
BATCH_COUNT = 100

type Reply = CancelStatus | TaskqError


def cancel_all(
    client: Client, task_ids: Sequence[UUID], *, force: bool
) -> Iterator[dict[UUID, Reply]]:
    """Cancels the tasks in order, and yields the status or the error of each, batch by batch."""

    async def cancel(core: AsyncClient, task_id: UUID) -> Reply:
        try:
            return await core.cancel(task_id, force=force)
        except TaskqError as error:
            return error

    for batch in batched(task_ids, BATCH_COUNT, strict=False):
        yield dict(zip(batch, ask_together(client, cancel, batch), strict=True))
