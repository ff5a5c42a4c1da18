"""Implements `taskq encryption create-key` and `taskq encryption usage`.

An app can encrypt the data of its tasks. Every encrypted value carries the id of its key in
plaintext. `usage` counts these ids, so that an operator can tell when an old key is no longer
needed.
"""

import asyncio
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import NamedTuple

import click

from taskq.cli.command import CommandGroup, json_option, pass_client
from taskq.cli.completion import queue_names
from taskq.cli.tasks.counting import SearchProgress
from taskq.cli.terminal.output import note, print_answer, print_json, show
from taskq.cli.terminal.progress import status_line
from taskq.cli.terminal.quantity import count_text, counted
from taskq.client import AsyncClient, Client
from taskq.client.core import finish, on_loop, thread_core
from taskq.client.features.search import FoundTask
from taskq.client.output import Follower, read_log
from taskq.client.views import TaskStatus
from taskq.errors import NotFound
from taskq.functions.encryption import Encrypted
from taskq.limits import WEBHOOK_QUEUE
from taskq.messages import sealed
from taskq.messages.output import ReadValues
from taskq.messages.steps import StepKind
from taskq.results import FINAL_STATES, TaskState
from taskq.workflows.shown.values import read_values

_COLUMNS = ("unfinished", "dead", "ended")
# The number of tasks that are read concurrently.
_READ_COUNT = 100


class _KeyUsage(NamedTuple):
    """The encryption keys that one task needs."""

    column: str  # The table column in which the task is counted.
    key_ids: set[str]  # An empty id stands for data that is not encrypted.
    is_complete: bool  # False if `hide_args` hides some of the data, whose keys are then unknown.


@click.group("encryption", cls=CommandGroup)
def encryption_command() -> None:
    """Create keys for encrypted apps, and see which are in use."""


@encryption_command.command("create-key")
@json_option
def create_key(as_json: bool) -> None:
    """Print a new key for App(codec=taskq.Encrypted([key])).

    Give it to the programs that submit and run the app's tasks, and never to a node.
    """
    key = Encrypted.create_key()
    print_answer({"key": key}, key, as_json)


@encryption_command.command("usage")
@click.option("--queue", help="Only the tasks of this queue.", shell_complete=queue_names)
@pass_client
def usage(client: Client, queue: str | None, as_json: bool) -> None:
    """Count the tasks that need each key.

    This reads all tasks, with their steps, signals, answers, values, output and logs. It does not
    need any encryption key.
    """
    counts: defaultdict[str, Counter[str]] = defaultdict(Counter)
    hidden_count = 0
    with status_line() as show_status:
        tasks = client.search(queue=queue, progress=SearchProgress("Reading", show_status))
        for column, key_ids, is_complete in _key_usages(client, tasks):
            if not is_complete:
                hidden_count += 1
            for key_id in key_ids:
                counts[key_id][column] += 1
    # A schedule that was created at run time, outside an app, may still use an old key. This
    # command does not read the payloads of schedules, so it lists all such schedules as a warning.
    runtime_schedules = [schedule for schedule in client.schedules.list() if schedule.app is None]
    schedules = [schedule.name for schedule in runtime_schedules if queue in (None, schedule.queue)]
    if as_json:
        keys = []
        for key in sorted(counts):
            by_column = {name: counts[key][name] for name in _COLUMNS}
            keys.append({"id": key or None, **by_column})
        print_json({"keys": keys, "hidden": hidden_count, "schedules": schedules})
        return
    from taskq.cli.terminal.table import table

    rows = [
        [key or "not encrypted", *(count_text(counts[key][name]) for name in _COLUMNS)]
        for key in sorted(counts)
    ]
    show(table("Tasks by key", ["key", *_COLUMNS], rows, numbers=_COLUMNS, keep=["key"]))
    if hidden_count:
        note(f"{counted(hidden_count, 'workflow')} with hide_args may need further keys.")
    if schedules:
        note(f"Schedules that were put at run time may need any key: {', '.join(schedules)}.")


def _column_of(state: TaskState) -> str:
    if state is TaskState.DEAD:
        return "dead"
    if state in FINAL_STATES:
        return "ended"
    return "unfinished"


def _key_usages(client: Client, tasks: Iterable[FoundTask]) -> Iterator[_KeyUsage]:
    """Yields the key usage of each task, except for webhook deliveries, which no app runs."""

    async def read_batch(batch: list[FoundTask], core: AsyncClient) -> list[_KeyUsage]:
        statuses = await core.statuses([task.id for task in batch], args=False)
        return await asyncio.gather(*map(partial(_key_usage, core), batch, statuses, strict=False))

    remaining = (task for task in tasks if task.queue != WEBHOOK_QUEUE)
    core = thread_core(client)
    while batch := list(islice(remaining, _READ_COUNT)):
        # Run the coroutine on the client's event loop, and wait for its result.
        yield from finish(on_loop(core, partial(read_batch, batch), core.channel.timeout))


async def _key_usage(client: AsyncClient, task: FoundTask, status: TaskStatus | None) -> _KeyUsage:
    """Collects the key ids in a task's data. `status` is None if the task no longer exists."""
    column = _column_of(task.state)
    payload_key_id = sealed.key_id_of(task.payload) or sealed.task_key_id(task.headers)
    key_ids = {payload_key_id}
    if status is None:
        return _KeyUsage(column, key_ids, is_complete=True)
    is_complete = True
    may_have_restarted = False  # Whether the workflow may have dropped its steps and begun again.
    with suppress(NotFound):
        if status.has_steps:
            # The key id is in a value's header, so the rest of the value is not fetched.
            history = await client.steps.read(task.id, value_size=sealed.HEAD_SIZE)
            step_key_ids = [sealed.key_id_of(step.value) for step in history.steps]
            key_ids.update(key_id for key_id in step_key_ids if key_id)
            may_have_restarted = history.generation > 0  # Dropping steps increases `generation`.
            if column != "ended" and history.hidden:
                # The keys of hidden steps are unknown, so any step makes `key_ids` incomplete.
                is_complete = history.count == 0
            elif column != "ended":
                # The workflow may still have to read its signals. So an unencrypted signal adds
                # the empty key id ("not encrypted"), whereas other unencrypted steps add nothing.
                signals = [step.value for step in history.steps if step.kind == StepKind.SIGNAL]
                key_ids.update(map(sealed.key_id_of, signals))
        # A task's output, log and published values normally use the same key as its payload, so
        # they need not be read. There are two exceptions:
        # - A workflow that has restarted may have changed keys.
        # - An unencrypted task that runs in a batch with encrypted tasks uses one of their keys.
        if may_have_restarted or not payload_key_id:
            key_ids |= await _written_keys(client, status)
            if status.started_at or status.has_steps:
                values = await read_values(client.call, ReadValues(task.id.bytes, reveal=True))
                key_ids.update(sealed.key_id_of(entry.value) for entry in values if entry.value)
                if any(entry.value is None for entry in values):  # None marks a hidden value.
                    is_complete = False
        if may_have_restarted and status.has_result:
            key_ids.add(sealed.key_id_of(await client.result(task.id, timeout=0)))
    return _KeyUsage(column, key_ids, is_complete)


async def _written_keys(client: AsyncClient, status: TaskStatus) -> set[str]:
    """Returns the ids of the keys that encrypt a task's output and log."""
    key_ids: set[str] = set()

    def note_key(data: bytes, _content_type: str) -> None:
        key_ids.add(sealed.key_id_of(data))

    # A `Follower` reads the output page by page, and calls `decode` for each piece.
    follower = Follower(status.id.bytes, decode=note_key)
    while status.has_output and not follower.is_current:
        follower.take(await client.send(follower.request(wait_ms=0)))
    if status.has_log:
        await read_log(client, status.id.bytes, attempt=None, decode=note_key)
    return key_ids
