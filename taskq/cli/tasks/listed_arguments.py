"""Lists tasks with their arguments and terms, which the cluster's listings omit."""

from collections.abc import Sequence
from itertools import batched

from taskq.cli.tasks.together import ask_together
from taskq.client import AsyncClient, Client
from taskq.client.asynchronous import PAYLOAD_SIZE_MAX
from taskq.client.core import finish, thread_core
from taskq.client.views import TaskStatus, task_status
from taskq.commands import ListTasks
from taskq.errors import ErrorCode, InvalidRequest
from taskq.messages.search import ARGUMENTS_COUNT_MAX, ListArguments, TaskArguments
from taskq.results import TaskView

# The number of requests that are in progress at once.
_CONCURRENT_COUNT = 16


def list_views(client: Client, query: ListTasks, limit: int) -> list[TaskView]:
    """Returns the cluster's records of at most `limit` tasks."""

    async def read_pages() -> list[TaskView]:
        return [view async for page in thread_core(client).pages(query, limit) for view in page]

    return finish(read_pages())


def with_arguments(client: Client, views: Sequence[TaskView], *, args: bool) -> list[TaskStatus]:
    """Returns the tasks with their terms, and with their payloads if `args` is true.

    A task that has been deleted since the listing has neither.
    """
    ids = [view.task_id for view in views]
    found: Sequence[TaskArguments | TaskStatus | None]
    try:
        found = _arguments_of(client, ids, PAYLOAD_SIZE_MAX if args else 0)
    except InvalidRequest as error:
        if error.code != ErrorCode.UNKNOWN_MESSAGE:
            raise
        found = client.statuses(ids, args=args)  # The cluster is below feature level 7.
    return [
        task_status(view)
        if more is None
        else task_status(
            view, payload=more.payload, payload_hidden=more.payload_hidden, terms=more.terms
        )
        for view, more in zip(views, found, strict=True)
    ]


def _arguments_of(client: Client, ids: list[bytes], size_max: int) -> list[TaskArguments | None]:
    """Returns the arguments of each task, or None if it does not exist."""
    batches = batched(ids, ARGUMENTS_COUNT_MAX, strict=False)
    queries = [ListArguments(list(batch), size_max) for batch in batches]
    by_id: dict[bytes, TaskArguments] = {}
    for group in batched(queries, _CONCURRENT_COUNT, strict=False):
        for reply in ask_together(client, AsyncClient.send, group):
            by_id |= {arguments.task_id: arguments for arguments in reply.tasks}
    return list(map(by_id.get, ids))
