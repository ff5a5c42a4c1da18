"""`taskq encryption`: makes a key for an app, and shows which keys the cluster's tasks need."""

from __future__ import annotations

import asyncio
from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator
from contextlib import suppress
from functools import partial
from itertools import islice

import click

from taskq.cli.command import CommandGroup, json_option, pass_client
from taskq.cli.completion import queue_names
from taskq.cli.tasks.counting import Examined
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
# So many tasks are read side by side.
_READ_COUNT = 100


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

    It reads all tasks, with their steps, signals, answers, values, output and kept logs. It needs
    no key.
    """
    counts: defaultdict[str, Counter[str]] = defaultdict(Counter)
    hidden_count = 0
    with status_line() as tell:
        tasks = client.search(queue=queue, progress=Examined("Reading", tell))
        for column, key_ids, is_whole in _needs(client, tasks):
            hidden_count += not is_whole
            for key_id in key_ids:
                counts[key_id][column] += 1
    own = (one for one in client.schedules.list() if one.app is None)
    schedules = [one.name for one in own if queue in (None, one.queue)]
    if as_json:
        keys = [
            {"id": key or None, **{name: counts[key][name] for name in _COLUMNS}}
            for key in sorted(counts)
        ]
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
    return "dead" if state is TaskState.DEAD else "ended" if state in FINAL_STATES else "unfinished"


def _needs(client: Client, tasks: Iterable[FoundTask]) -> Iterator[tuple[str, set[str], bool]]:
    """For each task its column, the ids of its keys, "" for none, and whether those are all. It
    leaves out the deliveries of webhooks, which no app runs."""

    async def of_all(some: list[FoundTask], core: AsyncClient) -> list[tuple[str, set[str], bool]]:
        statuses = await core.statuses([one.id for one in some], args=False)
        return await asyncio.gather(*map(partial(_need, core), some, statuses))

    left = (one for one in tasks if one.queue != WEBHOOK_QUEUE)
    core = thread_core(client)
    while some := list(islice(left, _READ_COUNT)):
        yield from finish(on_loop(core, partial(of_all, some), core.channel.timeout))


async def _need(
    client: AsyncClient, task: FoundTask, status: TaskStatus | None
) -> tuple[str, set[str], bool]:
    column = _column_of(task.state)
    own = sealed.key_id_of(task.payload) or sealed.task_key_id(task.headers)
    found, is_whole, may_have_restarted = {own}, True, False
    with suppress(NotFound):
        if status is not None and status.has_steps:
            read = await client.steps.read(task.id, value_size=sealed.HEAD_SIZE)
            found.update(filter(None, (sealed.key_id_of(step.value) for step in read.steps)))
            may_have_restarted = read.generation > 0
            if column != "ended":
                is_whole = not (read.hidden and read.count)
                signals = [one.value for one in read.steps if one.kind == StepKind.SIGNAL]
                found.update(() if read.hidden else map(sealed.key_id_of, signals))
        # In a batch, a task that is not encrypted writes with the key of another.
        if status is not None and (may_have_restarted or not own):
            found |= await _written_keys(client, status)
            if status.started_at or status.has_steps:
                values = await read_values(client.call, ReadValues(task.id.bytes, reveal=True))
                found.update(sealed.key_id_of(one.value) for one in values if one.value)
                is_whole &= all(one.value is not None for one in values)
        if status is not None and may_have_restarted and status.has_result:
            found.add(sealed.key_id_of(await client.result(task.id, timeout=0)))
    return column, found, is_whole


async def _written_keys(client: AsyncClient, status: TaskStatus) -> set[str]:
    """The ids of the keys of a task's output and log."""
    found: set[str] = set()

    def note_key(data: bytes, _content_type: str) -> None:
        found.add(sealed.key_id_of(data))

    follower = Follower(status.id.bytes, decode=note_key)
    while status.has_output and not follower.is_current:
        follower.take(await client.send(follower.request(0)))
    if status.has_log:
        await read_log(client, status.id.bytes, None, note_key)
    return found
